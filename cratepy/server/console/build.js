// Bundles src/ into static/, which is committed so that installing cratepy does not need Node.js.
import { createHash } from "node:crypto";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { gzipSync } from "node:zlib";
import { buildSync } from "esbuild";

const { outputFiles, metafile } = buildSync({
  entryPoints: { console: "src/app.jsx", index: "src/index.html" },
  loader: { ".html": "copy" },
  outdir: "static",
  bundle: true,
  minify: true,
  write: false,
  metafile: true,
  preserveSymlinks: true, // The licences are found by paths that begin with node_modules, which may be a link.
  jsx: "automatic",
  jsxImportSource: "preact",
  target: "es2022",
});
for (const file of outputFiles)
  writeFileSync(`static/${basename(file.path)}.gz`, gzipSync(file.contents, { level: 9 }));

const inputs = Object.keys(metafile.inputs).sort();
const libraries = new Set(inputs.map((path) => path.match(/^node_modules\/(@[^/]+\/)?[^/]+/)?.[0]).filter(Boolean));
const licence = (path) => readFileSync(`${path}/${readdirSync(path).find((name) => /^licen[sc]e/i.test(name))}`);
writeFileSync(
  "static/LICENSES.txt",
  [...libraries].map((path) => `${path.replace("node_modules/", "")}\n\n${licence(path)}`).join("\n"),
);

// A test compares this hash with the sources, to detect an outdated bundle.
const sources = inputs.filter((path) => path.startsWith("src/")).map((path) => readFileSync(path));
writeFileSync("static/sources.sha256", createHash("sha256").update(Buffer.concat(sources)).digest("hex"));
