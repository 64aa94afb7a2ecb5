// A result as a file. A spreadsheet rounds long numbers, turns texts into dates and runs formulas, so its CSV guards such cells.
import { type Cell, type Column, isNumeric, type Result } from "./query";

const EXACT_DIGITS_MAX = 15;
/** What all spreadsheets read alike as the text of a formula. Excel allows 255 characters. */
const FITS_FORMULA = /^[^"\\;\r\n]{1,255}$/;
/** Some spreadsheets begin a new cell at a semicolon, in spite of the quotes. */
const BEFORE_FORMULA = /(^|[;\r\n])(?=[ \t"]*[=+\-@])/g;
/** Begins with a letter, and is no date, truth value or error to a spreadsheet. */
const PLAIN_TEXT = /^(?!(true|false)\s*$)\p{L}[\p{L} _.,'/-]*$/iu;
const JSON_NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?(e[+-]?\d+)?$/i;

const quoted = (text: string) => `"${text.replaceAll('"', '""')}"`;
const isShortNumber = (text: string) => /^-?\d+(\.\d+)?$/.test(text) && text.replace(/\D/g, "").length <= EXACT_DIGITS_MAX;

/** As ="text", a formula that is only its text. Any other text gets an apostrophe where a spreadsheet would see a formula or a number. */
function asText(text: string): string {
  if (text === "" || PLAIN_TEXT.test(text)) return quoted(text);
  if (FITS_FORMULA.test(text)) return quoted(`="${text}"`);
  return quoted(/^\s*\d[\d\s.,]*$/.test(text) ? `'${text}` : text.replace(BEFORE_FORMULA, "$1'"));
}

export function toCsv({ columns, rows }: Result): string {
  const numeric = columns.map(isNumeric);
  const field = (cell: Cell, index: number) => (cell === null ? "" : numeric[index] && isShortNumber(cell) ? cell : asText(cell));
  const lines = [columns.map(({ name }) => asText(name)), ...rows.map((row) => row.map(field))];
  return `\ufeff${lines.map((fields) => `${fields.join(",")}\r\n`).join("")}`;
}

/** Numbers keep all their digits, because they are never parsed. */
export function toJsonLines({ columns, rows }: Result): string {
  const isLiteral = (column: Column, text: string) => column.type === "BOOLEAN" || (isNumeric(column) && JSON_NUMBER.test(text));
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
