// node-postgres and postgres.js: see test_drivers.py.
const name = process.argv[2];
const printCode = (error) => console.log(error.code);

const drivers = {
  async pg() {
    const pool = new (require("pg").Pool)({ connectionString: process.env.DSN });
    const db = await pool.connect();
    await db.query("CREATE TABLE by_pg (LIKE every_type)");
    const { rows, fields } = await db.query({ text: "SELECT * FROM every_type", rowMode: "array" });
    console.log(fields[0].name);
    await db.query(`INSERT INTO by_pg VALUES (${fields.map((_, i) => `$${i + 1}`)})`, rows[0]);
    await db.query("SELECT * FROM nothing").catch(printCode);
    setTimeout(() => pool.query("SELECT pg_cancel_backend($1)", [db.processID]), 1000);
    await db.query("SELECT pg_sleep(60)").catch(printCode);
  },
  async postgres() {
    const sql = require("postgres").default(process.env.DSN, { max: 1 });
    await sql`CREATE TABLE by_postgres (LIKE every_type)`;
    const rows = await sql`SELECT * FROM every_type`;
    console.log(rows.columns[0].name);
    await sql`INSERT INTO by_postgres ${sql(rows[0])}`;
    await sql`SELECT * FROM nothing`.catch(printCode);
    const sleeping = sql`SELECT pg_sleep(60)`.execute();
    setTimeout(() => sleeping.cancel(), 1000);
    await sleeping.catch(printCode);
  },
};

drivers[name]().then(() => process.exit());
