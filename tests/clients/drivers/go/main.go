// pgx and lib/pq through database/sql: see test_drivers.py.
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
	"github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func open(driver, address string) *sql.DB {
	if driver == "pq" {
		return must(sql.Open("postgres", address))
	}
	config := must(pgx.ParseConfig(address))
	config.BuildContextWatcherHandler = func(connection *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.CancelRequestContextWatcherHandler{Conn: connection, DeadlineDelay: time.Minute}
	}
	return stdlib.OpenDB(*config)
}

func main() {
	db, table := open(os.Args[1], os.Getenv("DSN")+"?sslmode=disable"), "by_"+os.Args[1]
	must(db.Exec("CREATE TABLE " + table + " (LIKE every_type)"))
	rows := must(db.Query("SELECT * FROM every_type"))
	columns := must(rows.ColumnTypes())
	fmt.Println(columns[0].Name())
	values, places, marks := make([]any, len(columns)), make([]any, len(columns)), make([]string, len(columns))
	for i := range columns {
		places[i], marks[i] = &values[i], fmt.Sprint("$", i+1)
	}
	must(rows.Next(), rows.Scan(places...))
	must(db.Exec("INSERT INTO "+table+" VALUES ("+strings.Join(marks, ", ")+")", values...))
	for _, text := range []string{"SELECT * FROM nothing", "SELECT pg_sleep(60)"} {
		limited, release := context.WithTimeout(context.Background(), 2*time.Second)
		_, err := db.ExecContext(limited, text)
		release()
		var refusal interface{ SQLState() string }
		if errors.As(err, &refusal) {
			fmt.Println(refusal.SQLState())
		}
	}
}
