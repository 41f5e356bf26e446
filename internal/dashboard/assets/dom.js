// Builds and updates elements. Strings only ever become text nodes or attribute values.

/** @import { Child } from "../types.js" */
/** @typedef {Record<string, string | number | boolean>} Attributes */

/**
 * Returns an element of index.html.
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} type
 */
export function byId(id, type) {
  const element = document.getElementById(id);
  if (!(element instanceof type)) throw new TypeError(`#${id} is not an ${type.name}`);
  return element;
}

/** @param {string} id */
export const $ = (id) => byId(id, HTMLElement);

/**
 * Creates an element. Children may be nested arrays; false, null and undefined are skipped.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export const h = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);

/**
 * Is like h, for SVG.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export const svg = (tag, attributes, ...children) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/**
 * @param {Element} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) setAttribute(element, name, String(value));
  for (const child of children) {
    if (Array.isArray(child)) fill(element, {}, child);
    else if (child) element.append(child);
  }
  return element;
}

/**
 * @param {Element} element
 * @param {string} name
 * @param {string} value
 */
function setAttribute(element, name, value) {
  if (name === "style" && element instanceof HTMLElement) element.style.cssText = value; // the CSP forbids the attribute
  else element.setAttribute(name, value);
}

/**
 * Skips unchanged text, which a screen reader would announce again.
 * @param {Node} node
 * @param {string | null} text
 */
export function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** @param {Node | null} node */
const idOf = (node) => (node instanceof Element ? node.getAttribute("data-id") : null);

/**
 * Updates a container in place. Selected and typed text survives, and focus follows data-id.
 * @param {Element} container
 * @param {Child[]} children
 */
export function render(container, ...children) {
  const focused = idOf(document.activeElement);
  patchChildren(container, h("div", {}, children));
  if (focused && idOf(document.activeElement) !== focused) {
    const moved = container.querySelector(`[data-id="${CSS.escape(focused)}"]`);
    if (moved instanceof HTMLElement) moved.focus({ preventScroll: true });
  }
}

/**
 * @param {Element} parent
 * @param {Element} model
 */
function patchChildren(parent, model) {
  const wanted = [...model.childNodes];
  for (const [i, node] of wanted.entries()) {
    const present = parent.childNodes[i];
    if (present) patch(present, node);
    else parent.append(node);
  }
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}

/**
 * @param {ChildNode} node
 * @param {ChildNode} model
 */
function patch(node, model) {
  if (node.nodeName !== model.nodeName || idOf(node) !== idOf(model)) {
    node.replaceWith(model);
  } else if (!(node instanceof Element && model instanceof Element)) {
    setText(node, model.textContent);
  } else if (!node.isEqualNode(model)) {
    for (const name of node.getAttributeNames()) if (!model.hasAttribute(name)) node.removeAttribute(name);
    for (const { name, value } of model.attributes) setAttribute(node, name, value);
    patchChildren(node, model);
  }
}
