// Elements. Strings become text nodes, and nothing here parses markup.

export const byId = (id) => document.getElementById(id);

/** An element. Children may be nested lists; `null` and `false` are left out, also as values of attributes. */
export function element(tag, attributes, ...children) {
  const made = tag === "svg" || tag === "path"
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (isPresent(value)) setAttribute(made, name, value);
  }
  made.append(...children.flat(Infinity).filter(isPresent));
  return made;
}

/** Gives `parent` these children. Changes only what differs, so that focus, marked text and scrolling stay. */
export function show(parent, ...children) {
  copyChildren(element("div", {}, children), parent);
}

function isPresent(value) {
  return value !== null && value !== undefined && value !== false;
}

function setAttribute(target, name, value) {
  // The content security policy forbids the attribute, but not the property.
  if (name === "style") target.style.cssText = value;
  else target.setAttribute(name, value);
}

function copyChildren(source, target) {
  const wanted = [...source.childNodes];
  while (target.childNodes.length > wanted.length) target.lastChild.remove();
  wanted.forEach((node, index) => {
    const old = target.childNodes[index];
    if (!old) target.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (!old.isEqualNode(node)) copy(node, old);
  });
}

function copy(source, target) {
  if (source.nodeType === Node.TEXT_NODE) {
    target.data = source.data;
    return;
  }
  for (const name of target.getAttributeNames()) {
    if (!source.hasAttribute(name)) target.removeAttribute(name);
  }
  for (const { name, value } of source.attributes) {
    if (target.getAttribute(name) !== value) setAttribute(target, name, value);
  }
  copyChildren(source, target);
}
