// A blog in GORM: AutoMigrate, associations, a changed model, and upserts from several workers.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"sync"
	"time"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/clause"
	"gorm.io/gorm/logger"
)

const workers, names = 4, 5

type User struct {
	gorm.Model
	Email   string  `gorm:"size:100;uniqueIndex;not null"`
	Name    string  `gorm:"size:50;default:anonymous;comment:Shown above a post"`
	Age     uint8   `gorm:"check:age < 150"`
	Active  bool    `gorm:"default:true"`
	Balance float64 `gorm:"type:decimal(10,2);default:0"`
	Rating  float64
	Avatar  []byte
	Posts   []Post `gorm:"constraint:OnUpdate:CASCADE,OnDelete:SET NULL"`
}

type Post struct {
	ID     uint
	UserID uint   `gorm:"uniqueIndex:one_title"`
	Title  string `gorm:"uniqueIndex:one_title"`
	Tags   []Tag  `gorm:"many2many:post_tags"`
}

type Tag struct {
	ID   uint
	Name string `gorm:"size:20;unique"`
	Uses int32  `gorm:"default:0"`
}

// ChangedTag is the next version of Tag.
type ChangedTag struct {
	ID    uint
	Name  string  `gorm:"size:40;unique;not null"`
	Uses  int64   `gorm:"default:1;index"`
	Slug  *string `gorm:"uniqueIndex"`
	Color string  `gorm:"default:grey;not null"`
}

func (ChangedTag) TableName() string { return "tags" }

// changeLog collects the statements that change the schema.
type changeLog struct {
	logger.Interface
	statements []string
}

var isChange = regexp.MustCompile(`^(CREATE|ALTER|DROP|COMMENT)`)

func (log *changeLog) Trace(_ context.Context, _ time.Time, describe func() (string, int64), err error) {
	sql, _ := describe()
	if err != nil {
		panic(fmt.Sprint(sql, ": ", err)) // GORM ignores the errors of some queries of the catalogs.
	}
	if isChange.MatchString(sql) {
		log.statements = append(log.statements, sql)
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func expect(found, expected any) {
	if fmt.Sprint(found) != fmt.Sprint(expected) {
		panic(fmt.Sprintf("found %v, expected %v", found, expected))
	}
}

func migrateTwice(db *gorm.DB, models ...any) {
	log := &changeLog{Interface: logger.Discard}
	logged := db.Session(&gorm.Session{Logger: log})
	check(logged.AutoMigrate(models...))
	expect(len(log.statements) > 0, true)
	log.statements = nil
	check(logged.AutoMigrate(models...))
	expect(log.statements, []string{})
}

func work(db *gorm.DB) {
	count := clause.OnConflict{
		Columns:   []clause.Column{{Name: "name"}},
		DoUpdates: clause.Assignments(map[string]any{"uses": gorm.Expr("tags.uses + 1")}),
	}
	for n := range names {
		check(db.Clauses(count).Create(&Tag{Name: fmt.Sprint("tag", n), Uses: 1}).Error)
		wanted := User{Email: fmt.Sprint(n, "@example.org")}
		err := db.FirstOrCreate(&User{}, wanted).Error
		if errors.Is(err, gorm.ErrDuplicatedKey) {
			err = db.First(&User{}, wanted).Error
		}
		check(err)
	}
}

func main() {
	db, err := gorm.Open(postgres.Open(os.Getenv("DSN")), &gorm.Config{TranslateError: true, Logger: logger.Discard})
	check(err)
	migrateTwice(db, &User{}, &Post{}, &Tag{})

	ann := User{Email: "ann@example.org", Posts: []Post{{Title: "Hello", Tags: []Tag{{Name: "news"}}}}}
	check(db.Create(&ann).Error)
	check(db.Save(&ann).Error)
	expect(errors.Is(db.Create(&User{Email: ann.Email}).Error, gorm.ErrDuplicatedKey), true)
	var found User
	check(db.Preload("Posts.Tags").First(&found, "email = ?", ann.Email).Error)
	expect([]any{found.Name, len(found.Posts), len(found.Posts[0].Tags)}, []any{"anonymous", 1, 1})
	check(db.Delete(&ann).Error)

	migrateTwice(db, &ChangedTag{})
	check(db.Migrator().DropConstraint(&User{}, "Posts"))
	expect(db.Migrator().HasConstraint(&User{}, "Posts"), false)

	var group sync.WaitGroup
	for range workers {
		group.Go(func() { work(db) })
	}
	group.Wait()
	var users, tags int64
	check(db.Model(&User{}).Count(&users).Error)
	check(db.Model(&Tag{}).Where("uses = ?", workers).Count(&tags).Error)
	expect([]int64{users, tags}, []int{names, names})
	check(db.Migrator().DropTable(&User{}, &Post{}, &Tag{}, "post_tags"))
}
