// DOM helpers. Text is always set as text, so user input can never become markup.

const SVG = "http://www.w3.org/2000/svg";

/** An element with attributes and children. Names that begin with "on" are listeners; false and null are omitted. */
export function el(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Like `el`, for SVG. */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === false || value === null || value === undefined) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat().filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

/** Set an attribute only if it changes: the UI updates a thousand elements several times a second. */
export function setAttribute(element, name, value) {
  if (element.getAttribute(name) !== value) element.setAttribute(name, value);
}

/** Set the text only if it changes, so that screen readers repeat nothing. */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Make the children of `parent` exactly `desired`, and move as few as possible. */
export function setChildren(parent, desired) {
  let next = parent.firstChild;
  for (const child of desired) {
    if (child === next) next = next.nextSibling;
    else parent.insertBefore(child, next);
  }
  while (next) {
    const after = next.nextSibling;
    next.remove();
    next = after;
  }
}

/** Replace the children of `parent` that differ from `desired`. The others keep the focus and stay open. */
export function reconcile(parent, desired) {
  const current = [...parent.children];
  const kept = desired.map((child, index) => {
    const old = current[index];
    if (old?.matches("details") && child.matches("details")) child.open = old.open;
    return old?.isEqualNode(child) ? old : child;
  });
  setChildren(parent, kept);
}

/** A description list of the entries of `rows` that have a value; false if none has. */
export function properties(rows) {
  const filled = Object.entries(rows).filter(([, value]) => value);
  return filled.length > 0 && el("dl", {}, filled.flatMap(([name, value]) => [el("dt", {}, name), el("dd", {}, value)]));
}

export const byId = (id) => document.getElementById(id);
