// Builds and updates elements. Strings only ever become text nodes or attribute values.

export const $ = (id) => document.getElementById(id);

/** Creates an element. Children may be nested arrays; false and null are skipped. */
export function h(tag, attributes, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) setAttribute(element, name, value);
  element.append(...children.flat(Infinity).filter((child) => child !== false && child !== null));
  return element;
}

function setAttribute(element, name, value) {
  if (name === "style") element.style.cssText = value; // the CSP forbids the attribute
  else element.setAttribute(name, value);
}

/** Skips unchanged text, which a screen reader would announce again. */
export function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** Updates a container in place. Selected text survives, and focus follows data-id. */
export function render(container, ...children) {
  const focused = document.activeElement?.dataset.id;
  patchChildren(container, h("div", {}, children));
  if (focused && document.activeElement?.dataset.id !== focused) {
    container.querySelector(`[data-id="${CSS.escape(focused)}"]`)?.focus({ preventScroll: true });
  }
}

function patchChildren(parent, model) {
  const wanted = [...model.childNodes];
  wanted.forEach((node, i) => (parent.childNodes[i] ? patch(parent.childNodes[i], node) : parent.append(node)));
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

function patch(node, model) {
  if (node.nodeName !== model.nodeName || node.dataset?.id !== model.dataset?.id) {
    node.replaceWith(model);
  } else if (node.nodeType === Node.TEXT_NODE) {
    setText(node, model.textContent);
  } else if (!node.isEqualNode(model)) {
    for (const name of node.getAttributeNames()) if (!model.hasAttribute(name)) node.removeAttribute(name);
    for (const { name, value } of model.attributes) setAttribute(node, name, value);
    patchChildren(node, model);
  }
}
