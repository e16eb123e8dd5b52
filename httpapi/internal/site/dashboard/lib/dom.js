// Builds the page from descriptions of its elements. An update changes only what is different, so it keeps the
// focus, the selection and the scroll position.

// h describes an element: h("a", { href: "#tasks", class: "button" }, "Tasks").
//
// - Functions such as onclick handle events.
// - Objects become properties of the element. Our own elements get their data that way.
// - style is an object: { width: "30%" }. The page's security policy forbids style attributes.
// - key identifies an element among its siblings, so that it keeps its state when they change.
// - created is called once with the new element.
// - Children can be text, numbers, elements and nested lists. null and false show nothing.
export const h = (tag, props, ...children) => new Description(tag, props || {}, children);

// Description is a class, so that JSON from a task can never be mistaken for one. If such JSON gets into the children
// by mistake, the page shows it as text.
class Description {
  constructor(tag, props, children) { Object.assign(this, { tag, props, children }); }
}

// render makes the children of an element match their descriptions. Do not add other children to the element.
export function render(parent, ...children) {
  const wanted = identify(children);
  const existing = new Map();
  for (const node of [...parent.childNodes]) {
    if (fits(node, wanted.get(node.identity))) existing.set(node.identity, node);
    else node.remove(); // now, so that the elements after it need not move
  }
  let next = parent.firstChild;
  for (const [identity, description] of wanted) {
    let node = existing.get(identity);
    if (node) update(node, description);
    else node = Object.assign(create(description, parent), { identity });
    if (node === next) next = next.nextSibling;
    else move(node, parent, next);
  }
}

// identify returns a Map with the elements and texts to show. Each is found by its key or, without one, by its
// position in the arguments of h. So an element stays the same when others appear or disappear before it.
function identify(children, place = "", found = new Map()) {
  children.forEach((child, i) => {
    const here = `${place}/${i}`;
    if (Array.isArray(child)) return identify(child, here, found);
    if (child === null || child === undefined || typeof child === "boolean") return;
    const key = child instanceof Description ? child.props.key : undefined;
    found.set(key === undefined || found.has(key) ? here : key, child instanceof Description ? child : String(child));
  });
  return found;
}

// fits reports whether an element or text can be updated to match a description. Texts have no tag.
const fits = (node, description) => description !== undefined && node.description?.tag === description.tag;

// move puts an element before another one. Elements lose the focus when they move.
function move(node, parent, next) {
  const focused = node.contains(document.activeElement) && document.activeElement;
  parent.insertBefore(node, next);
  if (focused) focused.focus({ preventScroll: true });
}

function create(description, parent) {
  if (typeof description === "string") return document.createTextNode(description);
  const svg = description.tag === "svg" || (parent.namespaceURI === svgNamespace && parent.tagName !== "foreignObject");
  const node = svg ? document.createElementNS(svgNamespace, description.tag) : document.createElement(description.tag);
  node.description = { tag: description.tag, props: {}, children: [] };
  update(node, description);
  description.props.created?.(node);
  return node;
}

const svgNamespace = "http://www.w3.org/2000/svg";

function update(node, description) {
  if (typeof description === "string") {
    if (node.data !== description) node.data = description;
    return;
  }
  if (node.description === description) return; // the caller has reused it, so nothing has changed
  const { props: before } = node.description;
  const { props: after } = description;
  node.description = description;
  // The options of a <select> must exist before its value is set.
  // Our own elements, and those with created, can have content that is not described here.
  const isOurs = "created" in after || description.tag.includes("-");
  if (!isOurs || description.children.length) render(node, ...description.children);
  for (const name in before) {
    if (!(name in after)) set(node, name, undefined, before[name]);
  }
  for (const name in after) {
    // Set only what is new. Otherwise, an update would undo what the user has changed, such as the text of a
    // field.
    if (after[name] !== before[name]) set(node, name, after[name], before[name]);
  }
}

function set(node, name, value, before) {
  if (name === "key" || name === "created") return;
  if (name.startsWith("on")) {
    const type = name.slice(2);
    node.handlers ||= {};
    if (!(type in node.handlers)) node.addEventListener(type, (event) => node.handlers[type]?.(event));
    node.handlers[type] = value;
  } else if (name === "style") {
    for (const property in before) if (!(property in (value || {}))) node.style.removeProperty(property);
    for (const property in value) node.style.setProperty(property, value[property]);
  } else if (name === "value" || name === "checked" || name === "open") {
    node[name] = value ?? "";
  } else if (typeof value === "object" && value) {
    node[name] = value;
  } else if (value === undefined || value === null || value === false) {
    node.removeAttribute(name);
  } else {
    node.setAttribute(name, value === true ? "" : value);
  }
}
