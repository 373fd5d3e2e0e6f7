// A terminal emulator: converts VT100 and xterm output to lines of characters, and renders them as elements.
//
// It supports what shells, editors, less and top use: the cursor, colors, scroll regions and the alternate screen.
// It does not support the mouse, double-width characters, custom tab stops or blinking.

import { el, setChildren } from "./dom.js";

const SCROLLBACK = 1000;
const PARTIAL = /^\x1b(\[[0-?]*[ -/]*|[\]P^_][^\x07\x1b]{0,4096}\x1b?|[()*+])?$/;
const PLAIN = Object.freeze({ fg: null, bg: null, bold: false, dim: false, underline: false, inverse: false });
const TOKEN =
  /\x1b\[([<=>?]?)([\d;:]*)([ -/]*)([@-~])|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)|\x1b[P^_][^\x1b]*\x1b\\|\x1b([()*+])(.)|\x1b([^[\]P^_()*+])|([\x00-\x1a\x1c-\x1f\x7f])|([^\x00-\x1f\x7f]+)/uy;
const BOXES = Object.fromEntries([..."jklmnqtuvwxa~f"].map((key, index) => [key, [..."┘┐┌└┼─├┤┴┬│▒·°"][index]]));

export class Screen {
  /** The modes that the program has enabled: arrow keys as SS3, bracketed paste. */
  modes = { keys: false, paste: false };
  #rest = "";
  #past = [];
  #other = null; // the lines and the cursor of the screen that is not shown
  #saved = null;
  #isWrapping = true;
  #isInserting = false;
  #hasCursor = true;
  #hasBoxes = false;

  /** `respond` sends text back to the program. */
  constructor(columns, rows, respond) {
    Object.assign(this, { columns, rows, respond, x: 0, y: 0, style: PLAIN });
    this.lines = this.#empty(rows);
    [this.top, this.bottom] = [0, rows - 1];
  }

  /** Process the program's output. A sequence may arrive in several parts. */
  write(text) {
    text = this.#rest + text;
    let done = 0;
    while (done < text.length) {
      TOKEN.lastIndex = done;
      const token = TOKEN.exec(text);
      if (token) this.#take(token);
      else if (PARTIAL.test(text.slice(done))) break; // the rest of the sequence is still to come
      done = token ? TOKEN.lastIndex : done + 1;
    }
    this.#rest = text.slice(done);
  }

  #take([, mark, numbers, special, final, set, charset, escape, control, plain]) {
    if (plain) this.#print(plain);
    else if (control) this.#control(control);
    else if (final && !special) this.#sequence(mark, numbers.split(/[;:]/).map(Number), final);
    else if (escape) this.#escape(escape);
    else if (set === "(") this.#hasBoxes = charset === "0";
  }

  /** Change the size. Lines that no longer fit move to the scrollback. */
  resize(columns, rows) {
    while (this.lines.length > rows) {
      if (this.y < this.lines.length - 1) this.lines.pop();
      else {
        this.#remember(this.lines.shift());
        this.y -= 1;
      }
    }
    this.lines.push(...this.#empty(rows - this.lines.length));
    if (this.#other) this.#other.lines = [...this.#other.lines, ...this.#empty(rows)].slice(0, rows);
    Object.assign(this, { columns, rows, top: 0, bottom: rows - 1, x: Math.min(this.x, columns - 1) });
  }

  /** The last lines with text, for screen readers. */
  lastLines(count) {
    const texts = this.lines.slice(0, this.y + 1).map((line) => line.cells.map((cell) => cell?.text ?? " ").join("").trimEnd());
    return texts.filter(Boolean).slice(-count).join("\n");
  }

  /** Show the screen in `root`, below the scrollback. Only lines that have changed are rendered again. */
  draw(root) {
    if (!this.parts || this.parts.root !== root) {
      const [past, now, cursor] = ["past", "now", "cursor"].map((name) => el("div", { class: name }));
      this.parts = { root, past, now, cursor };
      root.replaceChildren(past, el("div", { class: "screen" }, now, cursor));
    }
    const { past, now, cursor } = this.parts;
    past.hidden = Boolean(this.#other);
    setChildren(past, this.#past.map(elementOf));
    setChildren(now, this.lines.map(elementOf));
    cursor.hidden = !this.#hasCursor;
    cursor.style.left = `${Math.min(this.x, this.columns - 1)}ch`;
    cursor.style.top = `calc(${this.y} * var(--row))`;
  }

  #empty(count) {
    return Array.from({ length: Math.max(0, count) }, () => ({ cells: [], element: null }));
  }

  #remember(line) {
    if (this.#other) return;
    this.#past.push(line);
    if (this.#past.length > SCROLLBACK) this.#past.shift();
  }

  #line() {
    const line = this.lines[this.y];
    line.element = null; // it changes
    return line.cells;
  }

  #print(text) {
    for (const character of text) {
      if (/\p{M}/u.test(character)) {
        const before = this.#line()[this.x - 1];
        if (before) before.text += character;
        continue;
      }
      if (this.x >= this.columns) {
        if (this.#isWrapping) {
          this.x = 0;
          this.#down();
        } else this.x = this.columns - 1;
      }
      const cells = this.#line();
      const cell = { text: (this.#hasBoxes && BOXES[character]) || character, style: this.style };
      if (this.#isInserting) {
        while (cells.length < this.x) cells.push(undefined);
        cells.splice(this.x, 0, cell);
        cells.length = Math.min(cells.length, this.columns);
      } else cells[this.x] = cell;
      this.x += 1;
    }
  }

  #control(code) {
    if (code === "\r") this.x = 0;
    else if (code === "\b") this.x = Math.max(0, Math.min(this.x, this.columns - 1) - 1);
    else if (code === "\t") this.x = Math.min(this.columns - 1, (this.x >> 3) * 8 + 8);
    else if ("\n\v\f".includes(code)) this.#down();
  }

  #down() {
    if (this.y === this.bottom) this.#scroll(1);
    else this.y = Math.min(this.rows - 1, this.y + 1);
  }

  /** Move the lines of the scroll region up, or down if `count` is negative. */
  #scroll(count, top = this.top) {
    for (let times = Math.min(Math.abs(count), this.bottom - top + 1); times > 0; times -= 1) {
      const [out, into] = count > 0 ? [top, this.bottom] : [this.bottom, top];
      const [line] = this.lines.splice(out, 1);
      if (count > 0 && top === 0) this.#remember(line);
      this.lines.splice(into, 0, ...this.#empty(1));
    }
  }

  #escape(code) {
    if (code === "7") this.#saved = [this.x, this.y, this.style];
    else if (code === "8" && this.#saved) [this.x, this.y, this.style] = this.#saved;
    else if (code === "D") this.#down();
    else if (code === "E") {
      this.x = 0;
      this.#down();
    } else if (code === "M") {
      if (this.y === this.top) this.#scroll(-1);
      else this.y = Math.max(0, this.y - 1);
    } else if (code === "c") {
      this.#sequence("", [2], "J");
      Object.assign(this, { x: 0, y: 0, style: PLAIN, top: 0, bottom: this.rows - 1 });
    }
  }

  #sequence(mark, numbers, final) {
    if (final === "m" && !mark) return this.#paint(numbers);
    if (final === "h" || final === "l") return numbers.forEach((mode) => this.#mode(mark + mode, final === "h"));
    if (mark) return undefined;
    const count = numbers[0] || 1;
    const moves = {
      A: () => this.#to(this.x, Math.max(this.y >= this.top ? this.top : 0, this.y - count)),
      B: () => this.#to(this.x, Math.min(this.y <= this.bottom ? this.bottom : this.rows, this.y + count)),
      C: () => this.#to(this.x + count, this.y),
      D: () => this.#to(Math.min(this.x, this.columns - 1) - count, this.y),
      E: () => this.#to(0, this.y + count),
      F: () => this.#to(0, this.y - count),
      G: () => this.#to(count - 1, this.y),
      H: () => this.#to((numbers[1] || 1) - 1, count - 1),
      J: () => this.#clear(numbers[0]),
      K: () => this.#wipe(...[[this.x, this.columns], [0, this.x + 1], [0, this.columns]][numbers[0]] ?? [0, 0]),
      L: () => this.#scroll(-count, this.y),
      M: () => this.#scroll(count, this.y),
      P: () => this.#line().splice(this.x, count),
      S: () => this.#scroll(count),
      T: () => this.#scroll(-count),
      X: () => this.#wipe(this.x, this.x + count),
      "@": () => this.x < this.#line().length && this.#line().splice(this.x, 0, ...Array(count).fill(undefined)),
      b: () => this.#print((this.lines[this.y].cells[this.x - 1]?.text ?? " ").repeat(Math.min(count, this.columns))),
      c: () => this.respond("\x1b[?1;2c"),
      d: () => this.#to(this.x, count - 1),
      n: () => numbers[0] === 6 && this.respond(`\x1b[${this.y + 1};${Math.min(this.x, this.columns - 1) + 1}R`),
      r: () => this.#region(count - 1, (numbers[1] || this.rows) - 1),
      s: () => this.#escape("7"),
      u: () => this.#escape("8"),
    };
    return (moves[{ f: "H", a: "C", e: "B", "`": "G" }[final] ?? final] ?? (() => {}))();
  }

  #to(x, y) {
    this.x = Math.max(0, Math.min(this.columns - 1, x));
    this.y = Math.max(0, Math.min(this.rows - 1, y));
  }

  #region(top, bottom) {
    if (top >= bottom || bottom >= this.rows) return;
    [this.top, this.bottom] = [top, bottom];
    this.#to(0, 0);
  }

  /** Clear part of the line of the cursor. The background color stays, as programs expect. */
  #wipe(from, to) {
    const cells = this.#line();
    const blank = this.style.bg === null ? undefined : { text: " ", style: { ...PLAIN, bg: this.style.bg } };
    for (let x = from; x < Math.min(to, this.columns); x += 1) cells[x] = blank;
  }

  #clear(how) {
    const { y } = this;
    if (how === 3) this.#past = [];
    if (how > 2) return;
    for (this.y = 0; this.y < this.rows; this.y += 1) {
      if (how === 2 || (how === 0 ? this.y > y : this.y < y)) this.#wipe(0, this.columns);
    }
    this.y = y;
    if (how < 2) this.#sequence("", [how], "K");
  }

  #mode(name, isOn) {
    if (name === "4") this.#isInserting = isOn;
    else if (name === "?1") this.modes.keys = isOn;
    else if (name === "?7") this.#isWrapping = isOn;
    else if (name === "?25") this.#hasCursor = isOn;
    else if (name === "?2004") this.modes.paste = isOn;
    else if (["?47", "?1047", "?1049"].includes(name) && isOn === !this.#other) {
      const { lines, x, y } = this;
      if (isOn) {
        this.#other = { lines, x, y };
        this.lines = this.#empty(this.rows);
      } else {
        Object.assign(this, this.#other);
        this.#other = null;
      }
      [this.top, this.bottom] = [0, this.rows - 1];
    }
  }

  #paint(numbers) {
    let style = { ...this.style };
    for (let index = 0; index < numbers.length; index += 1) {
      const code = numbers[index];
      if (code === 0) style = { ...PLAIN };
      else if (code === 1) style.bold = true;
      else if (code === 2) style.dim = true;
      else if (code === 4) style.underline = true;
      else if (code === 7) style.inverse = true;
      else if (code === 22) style.bold = style.dim = false;
      else if (code === 24) style.underline = false;
      else if (code === 27) style.inverse = false;
      else if (code === 38 || code === 48) {
        const isWide = numbers[index + 1] === 2;
        const color = isWide ? `rgb(${numbers.slice(index + 2, index + 5).join(" ")})` : numbers[index + 2];
        style[code === 38 ? "fg" : "bg"] = color ?? null;
        index += isWide ? 4 : 2;
      } else if (code === 39) style.fg = null;
      else if (code === 49) style.bg = null;
      else if (code >= 30 && code < 38) style.fg = code - 30;
      else if (code >= 40 && code < 48) style.bg = code - 40;
      else if (code >= 90 && code < 98) style.fg = code - 82;
      else if (code >= 100 && code < 108) style.bg = code - 92;
    }
    this.style = Object.freeze(style);
  }
}

/** The element of a line, rebuilt if the line has changed. Adjacent cells of the same style are merged. */
function elementOf(line) {
  if (line.element) return line.element;
  const pieces = [];
  for (const cell of Array.from(line.cells, (value) => value ?? { text: " ", style: PLAIN })) {
    const last = pieces.at(-1);
    if (last?.style === cell.style) last.text += cell.text;
    else pieces.push({ ...cell });
  }
  line.element = el("div", { class: "row" }, pieces.map(({ text, style }) => (style === PLAIN ? text : styledSpan(text, style))));
  return line.element;
}

function styledSpan(text, style) {
  const names = ["bold", "dim", "underline", "inverse"].filter((name) => style[name]);
  const piece = el("span", { class: names.join(" ") || null }, text);
  const [front, back] = style.inverse ? [style.bg ?? "back", style.fg ?? "front"] : [style.fg, style.bg];
  if (front !== null) piece.style.color = color(front);
  if (back !== null) piece.style.backgroundColor = color(back);
  return piece;
}

/** The first 16 colors are those of the style sheet; the others are xterm's cube and grays. */
function color(value) {
  if (typeof value === "string") return value.startsWith("rgb") ? value : `var(--${value})`;
  if (value < 16) return `var(--c${value})`;
  if (value >= 232) return `rgb(${Array(3).fill((value - 232) * 10 + 8).join(" ")})`;
  const level = (step) => (step ? step * 40 + 55 : 0);
  const cube = value - 16;
  return `rgb(${level(Math.floor(cube / 36))} ${level(Math.floor(cube / 6) % 6)} ${level(cube % 6)})`;
}
