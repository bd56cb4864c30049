// node-postgres, postgres.js, knex, Sequelize, TypeORM and Drizzle: each makes a table, writes a row and finds it.
const { deepEqual, rejects } = require("node:assert/strict");

const url = process.env.DSN;
const row = { data: { tags: ["a"] }, raw: Buffer.from([0, 255]), seen: new Date(1700000000123) };
const stored = [{ id: 1, ...row }];
const columns = "(id SERIAL PRIMARY KEY, data JSONB, raw BYTEA, seen TIMESTAMPTZ)";

const clients = {
  async pg() {
    const db = new (require("pg").Client)(url);
    await db.connect();
    await db.query(`CREATE TEMP TABLE t ${columns}`);
    await db.query("INSERT INTO t (data, raw, seen) VALUES ($1, $2, $3)", Object.values(row));
    deepEqual((await db.query("SELECT * FROM t WHERE data @> $1", [row.data])).rows, stored);
    await rejects(db.query("INSERT INTO t (id) VALUES (1)"), { code: "23505" });
  },
  async postgres() {
    const sql = require("postgres").default(url, { max: 1 });
    await sql.unsafe(`CREATE TEMP TABLE t ${columns}`);
    await sql.begin((sql) => sql`INSERT INTO t ${sql(row)}`);
    deepEqual([...(await sql`SELECT * FROM t WHERE data ? ${"tags"}`)], stored);
  },
  async knex() {
    const db = require("knex")({ client: "pg", connection: url, pool: { min: 1, max: 1 } });
    await db.schema.createTable("knex", (t) => [t.increments(), t.jsonb("data"), t.binary("raw"), t.timestamp("seen").index()]);
    await db("knex").insert(row).onConflict("id").merge();
    deepEqual(await db("knex").whereJsonSupersetOf("data", row.data), stored);
    deepEqual(Object.keys(await db("knex").columnInfo()).sort(), ["data", "id", "raw", "seen"]);
  },
  async sequelize() {
    const { Sequelize, JSONB, BLOB, DATE } = require("sequelize");
    const dialectOptions = { options: "-c catalog_types=postgres" };
    const db = new Sequelize(url, { logging: false, schema: "doc", pool: { max: 1 }, dialectOptions });
    const Thing = db.define("thing", { data: JSONB, raw: BLOB, seen: DATE }, { timestamps: false });
    await db.sync();
    await db.sync();
    await Thing.create(row);
    deepEqual(await Thing.findAll({ where: { data: { [Sequelize.Op.contains]: row.data } }, raw: true }), stored);
  },
  async typeorm() {
    const { DataSource, EntitySchema } = require("typeorm");
    const id = { type: "int", primary: true, generated: true };
    const Item = new EntitySchema({
      name: "item",
      columns: { id, data: { type: "jsonb" }, raw: { type: "bytea" }, seen: { type: "timestamptz" } },
    });
    const db = await new DataSource({ type: "postgres", url, entities: [Item], synchronize: true, poolSize: 1 }).initialize();
    await db.getRepository(Item).save({ ...row });
    deepEqual(await db.getRepository(Item).find(), stored);
  },
  // TypeORM drops and adds a column whose type in the catalog is not that of the entity.
  async synchronize() {
    const { DataSource, EntitySchema } = require("typeorm");
    const typed = {
      name: [{ type: String }, "Ada"],
      code: [{ type: "varchar", length: 5 }, "abc"],
      note: [{ type: "text" }, "long"],
      names: [{ type: "varchar", array: true }, ["a"]],
      codes: [{ type: "varchar", length: 5, array: true }, ["b"]],
      notes: [{ type: "text", array: true }, ["c"]],
      counts: [{ type: "int", array: true }, [1]],
      letter: [{ type: "char", length: 2 }, "ab"],
      flag: [{ type: Boolean }, true],
      big: [{ type: "bigint" }, "5"],
      ratio: [{ type: "double precision" }, 0.5],
      price: [{ type: "decimal", precision: 6, scale: 2 }, "1.25"],
      token: [{ type: "uuid" }, "00000000-0000-0000-0000-000000000001"],
      address: [{ type: "inet" }, "::1"],
      day: [{ type: "date" }, "2024-01-02"],
      hour: [{ type: "time" }, "01:02:03"],
      plain: [{ type: "json" }, { a: 1 }],
      mood: [{ type: "enum", enum: ["ok", "sad"] }, "ok"],
      small: [{ type: "smallint" }, 1],
      single: [{ type: "real" }, 0.5],
      exact: [{ type: "numeric" }, "1.5"],
      span: [{ type: "int4range" }, "[1,3)"],
      bits: [{ type: "bit", length: 2 }, "10"],
      local: [{ type: Date }, row.seen],
      gap: [{ type: "interval", nullable: true }, null],
      data: [{ type: "jsonb" }, row.data],
      raw: [{ type: "bytea" }, row.raw],
      seen: [{ type: "timestamptz" }, row.seen],
    };
    const part = (index) => Object.fromEntries(Object.entries(typed).map(([name, pair]) => [name, pair[index]]));
    for (const setting of ["catalog_types", "compatibility"]) {
      const id = { type: "int", primary: true, generated: true };
      const Item = new EntitySchema({ name: `by_${setting}`, columns: { id, ...part(0) } });
      const extra = { options: `-c ${setting}=postgres` };
      const db = new DataSource({ type: "postgres", url, entities: [Item], synchronize: true, poolSize: 1, extra });
      await db.initialize();
      await db.getRepository(Item).save(part(1));
      const { upQueries } = await db.driver.createSchemaBuilder().log();
      deepEqual(upQueries.map((one) => one.query).filter((sql) => sql.includes("DROP")), []);
      await db.synchronize();
      await db.synchronize();
      deepEqual(await db.getRepository(Item).find(), [{ id: 1, ...part(1) }]);
    }
  },
  async drizzle() {
    const { pgTable, serial, jsonb } = require("drizzle-orm/pg-core");
    const db = require("drizzle-orm/node-postgres").drizzle({ connection: { connectionString: url, max: 1 } });
    const t = pgTable("t", { id: serial().primaryKey(), data: jsonb() });
    await db.execute(`CREATE TEMP TABLE t ${columns}`);
    await db.insert(t).values({ data: row.data });
    deepEqual(await db.select().from(t), [{ id: 1, data: row.data }]);
  },
};

clients[process.argv[2]]().then(() => process.exit());
