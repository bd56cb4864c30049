// A blog in TypeORM: synchronize, relations, changed entities, and upserts from several workers.
const { deepEqual, equal, rejects } = require("node:assert/strict");
const { DataSource, EntitySchema } = require("typeorm");
const { WORKERS, NAMES, race } = require("./workers.js");

function define(isChanged) {
  const id = { type: Number, primary: true, generated: true };
  const user = {
    name: "user",
    columns: {
      id: { type: "uuid", primary: true, generated: "uuid" },
      email: { type: String, unique: true },
      name: { type: String, length: 50, default: isChanged ? "guest" : "anonymous", comment: "Shown above a post" },
      role: { type: "enum", enum: ["reader", ...(isChanged ? ["editor"] : []), "admin"], default: "reader" },
      rights: { type: "enum", enum: ["read", "write"], array: true, default: ["read"] },
      active: { type: Boolean, default: true },
      balance: { type: "decimal", precision: isChanged ? 12 : 10, scale: 2, default: 0 },
      settings: { type: "jsonb", default: {} },
      createdAt: { type: Date, createDate: true },
      updatedAt: { type: "timestamptz", updateDate: true },
      seenAt: { type: "timestamp", default: () => "CURRENT_TIMESTAMP" },
      version: { type: Number, version: true },
      ...(isChanged && { phone: { type: String, nullable: true, unique: true } }),
    },
    checks: [{ expression: '"balance" >= 0' }],
  };
  const title = isChanged ? "headline" : "title";
  const post = {
    name: "post",
    columns: { id, title: { type: String, name: title }, deletedAt: { type: Date, deleteDate: true, nullable: true } },
    relations: {
      author: { type: "many-to-one", target: "user", onDelete: isChanged ? "SET NULL" : "CASCADE" },
      tags: { type: "many-to-many", target: "tag", joinTable: true, cascade: true },
    },
    uniques: [{ columns: ["author", "title"] }],
    indices: [{ columns: ["title"] }],
  };
  const profile = {
    name: "profile",
    columns: { id, bio: { type: "text", nullable: isChanged } },
    relations: { user: { type: "one-to-one", target: "user", joinColumn: true } },
  };
  const tag = {
    name: "tag",
    columns: { id, name: { type: String }, uses: { type: Number, default: 0 } },
    indices: [{ columns: ["name"], unique: true }],
  };
  return [user, post, profile, tag].map((entity) => new EntitySchema(entity));
}

async function synchronize(isChanged) {
  const db = new DataSource({ type: "postgres", url: process.env.DSN, entities: define(isChanged), synchronize: true });
  await db.initialize();
  const { upQueries } = await db.driver.createSchemaBuilder().log();
  deepEqual(upQueries.map((one) => one.query), []);
  return db;
}

async function main() {
  let db = await synchronize(false);
  const ann = await db.manager.save("user", { email: "ann@example.org", role: "admin" });
  await db.manager.save("post", { title: "Hello", author: ann, tags: [{ name: "news" }] });
  await db.manager.save("profile", { bio: "Writes.", user: ann });
  await rejects(db.manager.save("profile", { bio: "Again.", user: ann }), { code: "23505" });
  await db.destroy();

  db = await synchronize(true);
  const [users, posts, tags] = ["user", "post", "tag"].map((name) => db.getRepository(name));
  const [[post], total] = await posts.findAndCount({ relations: { author: true, tags: true }, take: 10 });
  deepEqual([total, post.title, post.author.role, post.author.rights, post.tags.length], [1, "Hello", "admin", ["read"], 1]);
  await posts.softDelete(post.id);
  equal(await posts.count(), 0);

  const ids = await race(async (name) => {
    await tags.upsert({ name }, ["name"]);
    await tags.increment({ name }, "uses", 1);
    await users.createQueryBuilder().insert().values({ email: name, role: "editor" }).orIgnore().execute();
    return (await users.findOneByOrFail({ email: name })).id;
  });
  equal(new Set(ids).size, NAMES.length);
  equal(await tags.countBy({ uses: WORKERS }), NAMES.length);
  await db.synchronize(true); // This drops everything first, as an application's tests do.
  equal(await users.count(), 0);
  await db.destroy();
}

main();
