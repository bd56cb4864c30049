// A blog in Drizzle: drizzle-kit's generate, migrate and push, relational queries, and upserts from several workers.
const { deepEqual, equal, match, rejects } = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { writeFileSync } = require("node:fs");
const { eq, sql } = require("drizzle-orm");
const { drizzle } = require("drizzle-orm/node-postgres");
const schema = require("./drizzle_schema.js");
const { WORKERS, NAMES, race } = require("./workers.js");

const { users, posts, tags } = schema;
const kit = (...words) => execFileSync(`${process.env.NODE_PATH}/.bin/drizzle-kit`, words, { encoding: "utf8" });

async function main() {
  const config = { dialect: "postgresql", schema: `${__dirname}/drizzle_schema.js`, dbCredentials: { url: process.env.DSN } };
  writeFileSync("drizzle.config.json", JSON.stringify(config));
  kit("generate");
  kit("migrate");
  match(kit("push", "--verbose"), /No changes detected/);

  const db = drizzle(process.env.DSN, { schema });
  const [ann] = await db.insert(users).values({ email: "ann@example.org" }).returning();
  await db.insert(posts).values({ authorId: ann.id, title: "Hello" });
  await rejects(db.insert(users).values({ email: ann.email }), (error) => error.cause.constraint === "users_email_unique");

  process.env.IS_CHANGED = "1";
  match(kit("push", "--verbose"), /Changes applied/);
  match(kit("push", "--verbose"), /No changes detected/);
  const found = await db.query.users.findMany({ columns: { role: true }, with: { posts: { columns: { title: true } } } });
  deepEqual(found, [{ role: "reader", posts: [{ title: "Hello" }] }]);
  deepEqual((await db.query.posts.findFirst({ with: { author: true } })).author, ann);

  const ids = await race(async (name) => {
    await db.insert(tags).values({ name }).onConflictDoUpdate({ target: tags.name, set: { uses: sql`${tags.uses} + 1` } });
    await db.insert(users).values({ email: name, role: "editor" }).onConflictDoNothing();
    return (await db.query.users.findFirst({ where: eq(users.email, name) })).id;
  });
  equal(new Set(ids).size, NAMES.length);
  equal(await db.$count(tags, eq(tags.uses, WORKERS)), NAMES.length);
  await db.$client.end();
}

main();
