// Builds ../assets, which the binary includes. With --check it only compares.
import { readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import process from "node:process";
import { buildSync } from "esbuild";

const licence = readFileSync("node_modules/preact/LICENSE", "utf8");
const { outputFiles } = buildSync({
  entryPoints: ["src/app.tsx", "src/app.css", "src/index.html", "src/icon.svg"],
  loader: { ".html": "copy", ".svg": "copy" },
  outdir: "../assets",
  bundle: true,
  minify: true,
  format: "esm",
  target: "es2022",
  write: false,
  banner: { js: `/* Built from console/web/src by \`npm run build\`. It includes Preact:\n${licence}*/` },
});
for (const { path, text } of outputFiles) {
  if (!process.argv.includes("--check")) {
    writeFileSync(path, text);
  } else if (readFileSync(path, "utf8") !== text) {
    process.stderr.write(`${basename(path)} is out of date: run \`npm run build\` in console/web\n`);
    process.exitCode = 1;
  }
}
