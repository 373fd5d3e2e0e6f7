// DOM helpers. Text is always set as text, so user input can never become markup.

const SVG = "http://www.w3.org/2000/svg";

const listeners = new WeakMap(); // for each element, its listeners by attribute name, such as "onclick"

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
    if (name.startsWith("on")) setListeners(element, { ...listeners.get(element), [name]: value });
    else element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat().filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

function setListeners(element, desired = {}) {
  for (const name of Object.keys({ ...listeners.get(element), ...desired })) element[name] = desired[name] ?? null;
  listeners.set(element, desired);
}

/** Set an attribute only if it changes: the UI updates a thousand elements several times a second. */
export function setAttribute(element, name, value) {
  if (element.getAttribute(name) !== value) element.setAttribute(name, value);
}

/** Set the text only if it changes, so that screen readers repeat nothing. */
export function setText(element, text) {
  if (element.textContent !== text) reconcile(element, text ? [document.createTextNode(text)] : []);
}

/** Make the children of `parent` exactly `desired`. The children that remain keep the focus and the text selection. */
export function setChildren(parent, desired) {
  const remaining = new Set(desired);
  for (const child of [...parent.childNodes]) if (!remaining.has(child)) child.remove();
  let next = parent.firstChild;
  let restore = null;
  for (const child of desired) {
    if (child === next) {
      next = next.nextSibling;
    } else {
      if (child.isConnected) restore ??= saveFocusAndSelection(); // a browser drops both when it moves an element
      parent.insertBefore(child, next);
    }
  }
  restore?.();
}

/** Return a function that restores the current focus and text selection. */
function saveFocusAndSelection() {
  const focused = document.activeElement;
  const { isCollapsed, anchorNode, anchorOffset, focusNode, focusOffset } = getSelection();
  return () => {
    if (document.activeElement !== focused) focused?.focus({ preventScroll: true });
    if (!isCollapsed) getSelection().setBaseAndExtent(anchorNode, anchorOffset, focusNode, focusOffset);
  };
}

/** Update the children of `parent` in place until they equal the new nodes in `desired`, so that the focus, the text
 * selection and open <details> elements survive. Give list items a `data-key` attribute if their position can change. */
export function reconcile(parent, desired) {
  const unused = new Map(); // the current children, grouped by key
  for (const child of parent.childNodes) {
    const key = keyOf(child);
    if (!unused.has(key)) unused.set(key, []);
    unused.get(key).push(child);
  }
  const children = desired.map((child) => {
    const current = unused.get(keyOf(child))?.shift();
    if (current) patch(current, child);
    return current ?? child;
  });
  setChildren(parent, children);
}

/** Identify a node among its siblings. A link or a button is never reused for another purpose, since it may have the focus. */
function keyOf(node) {
  if (node.nodeType === Node.TEXT_NODE) return "";
  const purposes = { A: () => node.getAttribute("href"), BUTTON: () => node.textContent, DETAILS: () => node.firstChild.textContent.replace(/\d\w*/g, "") };
  return `${node.nodeName} ${node.dataset.key ?? purposes[node.nodeName]?.() ?? node.getAttribute("class")}`;
}

function patch(current, desired) {
  if (current.nodeType === Node.TEXT_NODE) return patchText(current, desired.data);
  if (current.nodeName === "TR" && current.isEqualNode(desired) && !current.querySelector("button")) return; // this keeps long lists fast
  if (current.nodeName === "DETAILS") desired.open = current.open;
  for (const name of current.getAttributeNames()) if (!desired.hasAttribute(name)) current.removeAttribute(name);
  for (const { name, value } of desired.attributes) {
    if (name === "style") current.style.cssText = value; // the content security policy forbids setting the attribute
    else setAttribute(current, name, value);
  }
  setListeners(current, listeners.get(desired));
  reconcile(current, [...desired.childNodes]);
}

/** Replace only the part of a text that differs, such as an age, so that the words around it stay selected. */
function patchText(node, text) {
  const old = node.data;
  if (old === text) return;
  const shorter = Math.min(old.length, text.length);
  let prefix = 0;
  while (prefix < shorter && old[prefix] === text[prefix]) prefix += 1;
  let suffix = 0;
  while (prefix + suffix < shorter && old.at(-1 - suffix) === text.at(-1 - suffix)) suffix += 1;
  node.replaceData(prefix, old.length - prefix - suffix, text.slice(prefix, text.length - suffix));
}

/** A description list of the entries of `rows` that have a value; false if none has. */
export function properties(rows) {
  const filled = Object.entries(rows).filter(([, value]) => value);
  return filled.length > 0 && el("dl", {}, filled.flatMap(([name, value]) => [el("dt", { "data-key": name }, name), el("dd", { "data-key": name }, value)]));
}

export const byId = (id) => document.getElementById(id);

/** The colored square for a state. Screen readers skip it unless it has a `label`. */
export const tile = (health, label) => el("span", { class: "tile", "data-health": health, ...(label ? { role: "img", "aria-label": label } : { "aria-hidden": "true" }) });

/** Whether a box is scrolled to within `margin` pixels of its end. */
export const isScrolledToEnd = (box, margin = 40) => box.scrollHeight - box.scrollTop - box.clientHeight < margin;
