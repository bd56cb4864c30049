import java.sql.DriverManager;
import java.sql.SQLException;

/** pgjdbc: see test_drivers.py. */
class Jdbc {
    public static void main(String[] arguments) throws Exception {
        var address = "jdbc:postgresql://127.0.0.1:" + System.getenv("PGPORT") + "/doc?user=crate";
        try (var connection = DriverManager.getConnection(address); var statement = connection.createStatement()) {
            statement.execute("CREATE TABLE by_jdbc (LIKE every_type)");
            var columns = connection.getMetaData().getColumns(null, "doc", "by_jdbc", "%");
            columns.next();
            System.out.println(columns.getString("COLUMN_NAME"));
            var row = statement.executeQuery("SELECT * FROM every_type");
            row.next();
            int count = row.getMetaData().getColumnCount();
            var insert = connection.prepareStatement("INSERT INTO by_jdbc VALUES (?" + ", ?".repeat(count - 1) + ")");
            for (int i = 1; i <= count; i++) insert.setObject(i, row.getObject(i));
            insert.execute();
            statement.setQueryTimeout(2);
            for (var text : new String[] {"SELECT * FROM nothing", "SELECT pg_sleep(60)"}) {
                try {
                    statement.execute(text);
                } catch (SQLException error) {
                    System.out.println(error.getSQLState());
                }
            }
        }
    }
}
