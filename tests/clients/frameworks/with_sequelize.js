// A blog in Sequelize: sync, associations, sync with alter, and findOrCreate and upsert from several workers.
const { deepEqual, equal, rejects } = require("node:assert/strict");
const { Sequelize, DataTypes: T, UniqueConstraintError } = require("sequelize");
const { WORKERS, NAMES, race } = require("./workers.js");

const sent = [];

function define(isChanged) {
  const db = new Sequelize(process.env.DSN, { logging: (sql) => sent.push(sql) });
  const User = db.define("User", {
    email: { type: T.STRING, allowNull: false, unique: true },
    name: { type: T.STRING(isChanged ? 100 : 50), defaultValue: "anonymous", comment: "Shown above a post" },
    role: { type: T.ENUM("reader", ...(isChanged ? ["editor"] : []), "admin"), defaultValue: "reader" },
    active: { type: T.BOOLEAN, defaultValue: true },
    balance: T.DECIMAL(10, 2),
    settings: T.JSONB,
    languages: T.ARRAY(T.STRING),
    ...(isChanged ? { phone: { type: T.STRING, unique: true }, plan: T.ENUM("free", "paid") } : { born: T.DATEONLY }),
  });
  const Post = db.define(
    "Post",
    { id: { type: T.UUID, defaultValue: T.UUIDV4, primaryKey: true }, title: T.STRING, body: T.TEXT },
    { paranoid: true, indexes: [{ unique: true, fields: ["UserId", "title"] }, { fields: ["createdAt"] }] },
  );
  const Tag = db.define("Tag", { name: { type: T.STRING, unique: true }, uses: { type: T.INTEGER, defaultValue: 0 } });
  User.hasMany(Post);
  Post.belongsTo(User);
  Post.belongsToMany(Tag, { through: "PostTags" });
  Tag.belongsToMany(Post, { through: "PostTags" });
  return { db, User, Post, Tag };
}

async function expectNoChanges(db) {
  sent.length = 0;
  await db.sync();
  deepEqual(sent.filter((sql) => /: (CREATE|ALTER|DROP|DO) /.test(sql)), []);
}

async function main() {
  let { db, User, Post, Tag } = define(false);
  await db.sync({ force: true });
  await expectNoChanges(db);
  const ann = await User.create({ email: "ann@example.org", settings: { dark: true }, languages: ["en"] });
  const post = await ann.createPost({ title: "Hello" });
  const news = await Tag.create({ name: "news" });
  await post.addTag(news);
  await post.addTag(news);
  await rejects(User.create({ email: ann.email }), { name: "SequelizeUniqueConstraintError", fields: { email: ann.email } });
  await db.close();

  ({ db, User, Post, Tag } = define(true));
  await db.sync({ alter: true });
  await db.sync({ alter: true });
  await expectNoChanges(db);
  const schema = db.getQueryInterface();
  const keys = await schema.getForeignKeyReferencesForTable("Posts");
  deepEqual(keys.map((key) => [key.columnName, key.referencedTableName, key.referencedColumnName]), [["UserId", "Users", "id"]]);
  const { name, born } = await schema.describeTable("Users");
  deepEqual([name.type, name.defaultValue, name.comment, born], ["CHARACTER VARYING(100)", "anonymous", "Shown above a post", undefined]);
  await User.update({ role: "editor", phone: "1" }, { where: { settings: { dark: true } } });
  const found = await User.findOne({ where: { role: "editor" }, include: { model: Post, include: Tag } });
  deepEqual(found.Posts.map((one) => [one.title, one.Tags.length]), [["Hello", 1]]);
  await rejects(User.findOrCreate({ where: { email: "bob@example.org" }, defaults: { phone: "1" } }), UniqueConstraintError);

  const results = await race(async (name) => {
    const [user, isNew] = await User.findOrCreate({ where: { email: name }, defaults: { name: "O'Neil; $1" } });
    deepEqual([user.email, user.role], [name, "reader"]);
    const [tag] = await Tag.upsert({ name }, { fields: ["name"] });
    await tag.increment("uses");
    return isNew;
  });
  equal(results.filter(Boolean).length, NAMES.length);
  equal(await User.count(), NAMES.length + 1);
  equal(await Tag.count({ where: { uses: WORKERS } }), NAMES.length);
  await db.sync({ force: true });
  equal(await User.count(), 0);
  await db.close();
}

main();
