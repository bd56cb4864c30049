// The schema of with_drizzle.js. The environment chooses between its first and its changed version.
const { relations, sql } = require("drizzle-orm");
const t = require("drizzle-orm/pg-core");

const isChanged = Boolean(process.env.IS_CHANGED);
const role = t.pgEnum("role", ["reader", ...(isChanged ? ["editor"] : []), "admin"]);
const users = t.pgTable(
  "users",
  {
    id: t.serial().primaryKey(),
    email: t.varchar({ length: 255 }).notNull().unique(),
    name: t.varchar({ length: 50 }).default(isChanged ? "guest" : "anonymous"),
    role: role().notNull().default("reader"),
    token: t.uuid().defaultRandom(),
    active: t.boolean().default(true),
    balance: t.numeric({ precision: 10, scale: 2 }),
    settings: t.jsonb().default({}),
    languages: t.text().array(),
    createdAt: t.timestamp("created_at").notNull().defaultNow(),
    ...(isChanged && { phone: t.text() }),
  },
  (table) => [t.check("no_debt", sql`${table.balance} >= 0`), ...(isChanged ? [t.uniqueIndex().on(table.phone)] : [])],
);
const posts = t.pgTable(
  "posts",
  {
    id: t.integer().primaryKey().generatedAlwaysAsIdentity(),
    authorId: t.integer("author_id").references(() => users.id, { onDelete: isChanged ? "set null" : "cascade" }),
    title: t.text().notNull(),
  },
  (table) => [t.index("by_title").on(table.title), t.uniqueIndex("one_title").on(table.authorId, table.title)],
);
const tags = t.pgTable("tags", {
  id: t.bigserial({ mode: "number" }).primaryKey(),
  name: t.text().unique(),
  uses: t.integer().default(isChanged ? 1 : 0),
});
const postTags = t.pgTable(
  "post_tags",
  {
    post: t.integer().notNull().references(() => posts.id),
    tag: t.bigint({ mode: "number" }).notNull().references(() => tags.id),
  },
  (table) => [t.primaryKey({ columns: [table.post, table.tag] })],
);
const ofUsers = relations(users, ({ many }) => ({ posts: many(posts) }));
const ofPosts = relations(posts, ({ one }) => ({ author: one(users, { fields: [posts.authorId], references: [users.id] }) }));

module.exports = { role, users, posts, tags, postTags, ofUsers, ofPosts };
