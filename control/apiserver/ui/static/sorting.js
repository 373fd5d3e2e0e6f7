// Sorts the rows of a list by a column. The cells are texts, so ages and sizes must be parsed. This module does no I/O.

import { parseQuantity } from "./quantities.js";

const SECONDS = { s: 1, m: 60, min: 60, h: 3600, d: 86_400, days: 86_400, y: 365 * 86_400 };
const DURATION_PART = /(\d+) ?(days|min|[smhdy])/g;
const DURATION = new RegExp(`^(${DURATION_PART.source})+$`);
const QUANTITY = /^(-?\d+(?:\.\d+)?) ?(?:bytes|([KMGTPE]i|[numkMGTPE])B?)?$/;

/** Compare texts so that "web-9" comes before "web-10". */
export const compareNames = new Intl.Collator("en", { numeric: true }).compare;

/** Return `rows` sorted by the cell at `index`. Rows without a value come last, and equal rows keep their order. */
export function sortRows(rows, index, isDescending) {
  const hasValue = ({ cells }) => !/^(<\w+>)?$/.test(cells[index]); // a table prints a missing value as "<none>", for example
  const filled = rows.filter(hasValue);
  const compare = comparisonFor(filled.map(({ cells }) => cells[index]));
  filled.sort((a, b) => compare(a.cells[index], b.cells[index]) * (isDescending ? -1 : 1));
  return [...filled, ...rows.filter((row) => !hasValue(row))];
}

/** Choose one comparison for a whole column, because "5m" alone could be five minutes or five thousandths. */
function comparisonFor(texts) {
  if (texts.every((text) => DURATION.test(text))) return (a, b) => toSeconds(a) - toSeconds(b);
  if (texts.every((text) => QUANTITY.test(text))) return (a, b) => toNumber(a) - toNumber(b);
  return compareNames;
}

const toSeconds = (text) => [...text.matchAll(DURATION_PART)].reduce((sum, [, number, unit]) => sum + number * SECONDS[unit], 0);
const toNumber = (text) => parseQuantity(text.replace(QUANTITY, "$1$2"));
