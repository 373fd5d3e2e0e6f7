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

/** Set an attribute only if it changes: the page updates a thousand elements several times a second. */
export function set(element, name, value) {
  if (element.getAttribute(name) !== value) element.setAttribute(name, value);
}

/** Set the text only if it changes, so that screen readers repeat nothing. */
export function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Make the children of `parent` exactly `wanted`, and move as few as possible. */
export function arrange(parent, wanted) {
  let next = parent.firstChild;
  for (const child of wanted) {
    if (child === next) next = next.nextSibling;
    else parent.insertBefore(child, next);
  }
  while (next) {
    const after = next.nextSibling;
    next.remove();
    next = after;
  }
}

/** Replace the children of `parent` that differ from `wanted`. The others keep the focus and stay open. */
export function renew(parent, wanted) {
  const now = [...parent.children];
  const kept = wanted.map((child, place) => {
    const old = now[place];
    if (old?.matches("details") && child.matches("details")) child.open = old.open;
    return old?.isEqualNode(child) ? old : child;
  });
  arrange(parent, kept);
}

export const byId = (id) => document.getElementById(id);
