// A result as a file. A spreadsheet rounds long numbers, turns texts into dates and runs formulas, so its CSV guards such cells.
import { type Cell, type Column, isJson, isNumeric, type Result } from "./query";

const EXACT_DIGITS_MAX = 15;
/** What all spreadsheets read alike as the text of a formula. Excel allows 255 characters. */
const FITS_FORMULA = /^[^"\\;\r\n]{1,255}$/;
/** Some spreadsheets begin a new cell at a semicolon, in spite of the quotes. */
const BEFORE_FORMULA = /(^|[;\r\n])(?=[ \t"]*[=+\-@])/g;
/** Begins with a letter, and is no date, truth value or error to a spreadsheet. */
const PLAIN_TEXT = /^(?!(true|false)\s*$)\p{L}[\p{L} _.,'/-]*$/iu;
const JSON_NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?(e[+-]?\d+)?$/i;

const quoted = (text: string) => `"${text.replaceAll('"', '""')}"`;
const significant = (text: string) =>
  text
    .replace(/(\.\d*?)0+$/, "$1")
    .replace(/\D/g, "")
    .replace(/^0+/, "");

/** A spreadsheet's numbers are doubles. Exact numbers with more digits are text, and then their whole column is, so that no sum skips some. */
function staysNumeric(column: Column, cells: Cell[]): boolean {
  if (/^(FLOAT|DOUBLE)$/.test(column.type)) return true;
  return isNumeric(column) && cells.every((cell) => cell === null || significant(cell).length <= EXACT_DIGITS_MAX);
}

/** As ="text", a formula that is only its text. Any other text gets an apostrophe where a spreadsheet would see a formula or a number. */
function asText(text: string): string {
  if (text === "" || PLAIN_TEXT.test(text)) return quoted(text);
  if (FITS_FORMULA.test(text)) return quoted(`="${text}"`);
  return quoted(/^\s*\d[\d\s.,]*$/.test(text) ? `'${text}` : text.replace(BEFORE_FORMULA, "$1'"));
}

export function toCsv({ columns, rows }: Result): string {
  const numeric = columns.map((column, index) =>
    staysNumeric(
      column,
      rows.map((row) => row[index] ?? null),
    ),
  );
  const field = (cell: Cell, index: number) => (cell === null ? "" : numeric[index] && JSON_NUMBER.test(cell) ? cell : asText(cell));
  const lines = [columns.map(({ name }) => asText(name)), ...rows.map((row) => row.map(field))];
  return `\ufeff${lines.map((fields) => `${fields.join(",")}\r\n`).join("")}`;
}

/** Numbers keep all their digits, because they are never parsed. */
export function toJsonLines({ columns, rows }: Result): string {
  const isLiteral = (column: Column, text: string) => column.type === "BOOLEAN" || isJson(column) || (isNumeric(column) && JSON_NUMBER.test(text));
  const member = (column: Column, cell: Cell) =>
    `${JSON.stringify(column.name)}: ${cell !== null && isLiteral(column, cell) ? cell : JSON.stringify(cell)}`;
  return rows.map((row) => `{${columns.map((column, index) => member(column, row[index] ?? null)).join(", ")}}\n`).join("");
}

/** The name of the file says if something is missing in it. */
export function save(result: Result, ending: string, content: string) {
  const href = URL.createObjectURL(new Blob([content]));
  const name = result.cut ? `result-first-${result.rows.length}-rows` : "result";
  Object.assign(document.createElement("a"), { href, download: `${name}.${ending}` }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
