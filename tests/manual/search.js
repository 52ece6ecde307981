// Usage: node tests/manual/search.js BOOK QUESTIONS
//
// Runs the book's own search library on its index, as the search box does, and checks the first three hits.
import { readFileSync, readdirSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { createContext, runInContext } from "node:vm";

const [book, questions] = process.argv.slice(2);
const page = createContext({ search: {} });
runInContext("var window = this;", page);
for (const prefix of ["elasticlunr", "searchindex"]) {
  const file = readdirSync(book).find((name) => name.startsWith(prefix) && name.endsWith(".js"));
  runInContext(readFileSync(join(book, file), "utf8"), page);
}
const index = page.elasticlunr.Index.load(page.search.index);

const lines = readFileSync(questions, "utf8").split("\n");
const rows = lines.filter((line) => line && !line.startsWith("#")).map((line) => line.split(" | "));
let missed = 0;
for (const [query, answers = ""] of rows) {
  const hits = index.search(query, page.search.search_options).slice(0, 3);
  const sections = hits.map((hit) => page.search.doc_urls[hit.ref].replace(/^docs\/|\.html/g, ""));
  if (sections.some((section) => answers.split(" ").includes(section))) continue;
  missed += 1;
  process.stdout.write(`${query}: found ${sections.join(" ")}\n`);
}
process.stdout.write(
  `${rows.length - missed} of ${rows.length} questions are answered by one of the first three hits\n`,
);
process.exitCode = missed === 0 && rows.length >= 20 ? 0 : 1;
