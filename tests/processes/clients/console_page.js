// Runs the console that a node serves in Node.js, on a small stand-in for a browser's document. It waits for log
// records, unfolds them, and prints the page as XML. The only argument is the address of the page.
//
// The stand-in has no parser for HTML, so the program fails if the console hands it any markup.
const address = process.argv[2];
const POLL_MS = 10;

const doNothing = () => {};
/** Stands in for what draws or measures, such as a canvas: every method exists, and has no effect. */
const makeInert = () => new Proxy({}, { get: (known, name) => known[name] ?? doNothing });
const escapeXml = (text) => String(text).replace(/[&<>"]/g, (char) => `&#${char.charCodeAt(0)};`);

function refuseMarkup(markup) {
  if (!markup) return;
  console.error(`The console has a text parsed as HTML: ${markup}`);
  process.exit(1);
}

class TreeNode {
  parentNode = null;
  childNodes = [];

  get firstChild() {
    return this.childNodes[0] ?? null;
  }
  get nextSibling() {
    const siblings = this.parentNode?.childNodes ?? [];
    return siblings[siblings.indexOf(this) + 1] ?? null;
  }
  insertBefore(child, next) {
    child.remove();
    this.childNodes.splice(next ? this.childNodes.indexOf(next) : this.childNodes.length, 0, child);
    child.parentNode = this;
    return child;
  }
  appendChild(child) {
    return this.insertBefore(child, null);
  }
  removeChild(child) {
    child.remove();
  }
  remove() {
    this.parentNode?.childNodes.splice(this.parentNode.childNodes.indexOf(this), 1);
    this.parentNode = null;
  }
  *walk() {
    yield this;
    for (const child of this.childNodes) yield* child.walk();
  }
}

class Text extends TreeNode {
  nodeType = 3;

  constructor(data) {
    super();
    this.data = data;
  }
  toXml() {
    return escapeXml(this.data);
  }
}

class Element extends TreeNode {
  nodeType = 1;
  namespaceURI = "http://www.w3.org/1999/xhtml";
  ownerDocument = globalThis.document;
  clientWidth = 800;
  style = { setProperty: doNothing };
  classList = makeInert();
  #attributes = new Map();
  #listeners = new Map();

  constructor(localName) {
    super();
    this.localName = localName;
  }
  setAttribute(name, value) {
    this.#attributes.set(name, value);
  }
  removeAttribute(name) {
    this.#attributes.delete(name);
  }
  addEventListener(type, listener) {
    this.#listeners.set(type.toLowerCase(), { type, listener });
  }
  removeEventListener(type) {
    this.#listeners.delete(type.toLowerCase());
  }
  /** Unfolds a `details` element, as a click on its summary does. */
  unfold() {
    this.open = true;
    const toggle = this.#listeners.get("toggle");
    toggle?.listener.call(this, { type: toggle.type, target: this });
  }
  replaceChildren() {
    for (const child of [...this.childNodes]) child.remove();
  }
  set textContent(text) {
    this.replaceChildren();
    if (text) this.appendChild(new Text(text));
  }
  set innerHTML(markup) {
    refuseMarkup(markup);
  }
  set outerHTML(markup) {
    refuseMarkup(markup);
  }
  insertAdjacentHTML(_position, markup) {
    refuseMarkup(markup);
  }
  getContext() {
    return makeInert();
  }
  getBoundingClientRect() {
    return { left: 0, top: 0, width: this.clientWidth, height: this.clientWidth };
  }
  toXml() {
    const attributes = [...this.#attributes].map(([name, value]) => ` ${name}="${escapeXml(value)}"`);
    const children = this.childNodes.map((child) => child.toXml());
    return `<${this.localName}${attributes.join("")}>${children.join("")}</${this.localName}>`;
  }
}

function installBrowser() {
  const fetchAbsolute = fetch;
  globalThis.document = {
    createElement: (name) => new Element(name),
    createElementNS: (_namespace, name) => new Element(name),
    createTextNode: (data) => new Text(data),
    addEventListener: doNothing,
  };
  Object.assign(document, { documentElement: new Element("html"), body: new Element("body") });
  for (const name of ["localStorage", "sessionStorage"]) Object.defineProperty(globalThis, name, { value: {} });
  Object.assign(globalThis, {
    window: globalThis,
    HTMLElement: Element,
    location: new URL(address),
    fetch: (path, options) => fetchAbsolute(new URL(path, address), options),
    requestAnimationFrame: setTimeout,
    cancelAnimationFrame: clearTimeout,
    devicePixelRatio: 1,
    addEventListener: doNothing,
    dispatchEvent: doNothing,
    matchMedia: makeInert,
    getComputedStyle: makeInert,
    Path2D: function () {
      return makeInert();
    },
    ResizeObserver: function () {
      return makeInert();
    },
  });
}

async function main() {
  installBrowser();
  const script = await fetch("_console/console.js");
  require("node:vm").runInThisContext(await script.text(), "console.js");
  while (!document.body.toXml().includes('<dl class="fields">')) {
    for (const node of document.body.walk()) if (node.localName == "details" && !node.open) node.unfold();
    await new Promise((resume) => setTimeout(resume, POLL_MS));
  }
  process.stdout.write(document.body.toXml(), () => process.exit(0));
}

main();
