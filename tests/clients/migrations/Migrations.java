import java.sql.DriverManager;
import java.sql.ResultSet;
import org.flywaydb.core.Flyway;

/** Runs Flyway's commands. The arguments are a JDBC URL, a directory of migrations, and the commands. */
public class Migrations {
    public static void main(String[] arguments) throws Exception {
        Flyway flyway = Flyway.configure()
            .dataSource(arguments[0], "crate", "")
            .locations("filesystem:" + arguments[1])
            .schemas("flown")
            .cleanDisabled(false)
            .load();
        for (int index = 2; index < arguments.length; index++) {
            switch (arguments[index]) {
                case "migrate" -> System.out.println("migrated " + flyway.migrate().migrationsExecuted);
                case "info" -> System.out.println("at version " + flyway.info().current().getVersion());
                case "validate" -> System.out.println("valid " + flyway.validateWithResult().validationSuccessful);
                case "repair" -> flyway.repair();
                case "clean" -> flyway.clean();
                case "edit" -> editRow(arguments[0]);
                default -> throw new IllegalArgumentException(arguments[index]);
            }
        }
    }

    /** Does what a table editor does. pgjdbc finds the real name of the column through RowDescription. */
    static void editRow(String url) throws Exception {
        try (var connection = DriverManager.getConnection(url, "crate", "")) {
            var statement = connection.createStatement(ResultSet.TYPE_FORWARD_ONLY, ResultSet.CONCUR_UPDATABLE);
            var rows = statement.executeQuery("SELECT id, name FROM flown.people WHERE id = 1");
            rows.next();
            rows.updateString("name", "Anna");
            rows.updateRow();
        }
    }
}
