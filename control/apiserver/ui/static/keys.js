// The bytes that a terminal sends for a key. This module does no I/O.

const ARROWS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };
const NUMBERED = { Insert: 2, Delete: 3, PageUp: 5, PageDown: 6, F5: 15, F6: 17, F7: 18, F8: 19, F9: 20, F10: 21, F11: 23, F12: 24 };
const PLAIN = { Enter: "\r", Backspace: "\x7f", Escape: "\x1b", Tab: "\t" };

/** The characters for a keydown event; null for a key that the browser handles. `modes.keys`: the program expects SS3. */
export function keyCode({ key, ctrlKey, altKey, shiftKey, metaKey }, modes) {
  if (metaKey || (ctrlKey && shiftKey)) return null; // the browser's own: copy, paste, developer tools
  const held = 1 + (shiftKey ? 1 : 0) + (altKey ? 2 : 0) + (ctrlKey ? 4 : 0);
  if (key in ARROWS) {
    if (held > 1) return `\x1b[1;${held}${ARROWS[key]}`;
    return `\x1b${modes.keys ? "O" : "["}${ARROWS[key]}`;
  }
  if (key in NUMBERED) return `\x1b[${NUMBERED[key]}${held > 1 ? `;${held}` : ""}~`;
  if (/^F[1-4]$/.test(key)) return `\x1bO${"PQRS"[key[1] - 1]}`;
  if (key === "Tab" && shiftKey) return "\x1b[Z";
  if (key in PLAIN) return (altKey ? "\x1b" : "") + PLAIN[key];
  if (key.length !== 1) return null;
  if (ctrlKey && !altKey) {
    if (key === " ") return "\0";
    const code = key.toUpperCase().charCodeAt(0);
    return code >= 63 && code < 96 ? String.fromCharCode(code === 63 ? 127 : code - 64) : null;
  }
  return altKey && !ctrlKey ? `\x1b${key}` : key;
}
