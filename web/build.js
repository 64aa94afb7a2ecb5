// Builds the console into gateway/console/static. With --check, only verifies that the files there are current.
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { build } from "esbuild";

const target = "../gateway/console/static";

function notices() {
  const { packages } = JSON.parse(readFileSync("package-lock.json", "utf8"));
  const shipped = Object.entries(packages).filter(([path, { dev, devOptional }]) => path && !dev && !devOptional);
  const texts = shipped.map(([path, { version }]) => `${path.split("node_modules/").pop()} ${version}\n\n${readFileSync(`${path}/LICENSE`, "utf8")}`);
  return `The console contains these libraries and fonts.\n\n${texts.join("\n\n")}`.replaceAll("\r", "");
}

const { outputFiles } = await build({
  entryPoints: { console: "src/main.tsx", editor: "src/sql/editor.ts", live: "src/live/page.tsx", index: "src/index.html", icon: "src/icon.svg" },
  external: ["./editor.js"],
  loader: { ".html": "copy", ".svg": "copy", ".woff2": "file" },
  banner: { js: "// Generated from web/ by `make console`. Licences: NOTICES.txt" },
  assetNames: "[name]",
  outdir: target,
  target: "es2023",
  format: "esm",
  bundle: true,
  minify: true,
  legalComments: "none",
  write: false,
});
const files = new Map(outputFiles.map((file) => [basename(file.path), Buffer.from(file.contents)]));
files.set("NOTICES.txt", Buffer.from(notices()));

if (process.argv.includes("--check")) {
  const isCurrent = (name) => existsSync(join(target, name)) && files.get(name)?.equals(readFileSync(join(target, name)));
  const stale = [...new Set([...files.keys(), ...readdirSync(target)])].filter((name) => !isCurrent(name));
  if (stale.length) {
    console.error(`Out of date in ${target}: ${stale.join(", ")}. Run \`make console\`.`);
    process.exit(1);
  }
} else {
  rmSync(target, { recursive: true, force: true });
  mkdirSync(target, { recursive: true });
  for (const [name, content] of files) writeFileSync(join(target, name), content);
}
