// Builds and updates elements. Strings become text nodes, so nothing that a user named is ever parsed as markup.
// Their line ends and direction marks are escaped. Text that must keep them is passed as a `Text` node.

import { visible } from "./visible.js";

/** @typedef {Node | string | number | null | undefined | false | Children} Child */
/** @typedef {Child[]} Children */
/** @typedef {Record<string, string | number | boolean | null | undefined | Record<string, string> | ((event: any) => void)>} Attributes */

/** The event handlers of each element, for `show` to carry over. @type {WeakMap<Node, Attributes>} */
const handlers = new WeakMap();

/**
 * @param {Child} child
 * @returns {Node[]}
 */
function nodesOf(child) {
  if (Array.isArray(child)) return child.flatMap(nodesOf);
  if (child === null || child === undefined || child === false || child === "") return [];
  return [child instanceof Node ? child : document.createTextNode(visible(String(child)))];
}

/**
 * @template {HTMLElement | SVGElement} E
 * @param {E} element
 * @param {(Attributes | Child)[]} rest
 */
function fill(element, rest) {
  const [first] = rest;
  const hasAttributes = first?.constructor === Object;
  /** @type {Attributes} */
  const own = {};
  for (const [key, value] of Object.entries(hasAttributes ? /** @type {Attributes} */ (first) : {})) {
    if (value === null || value === undefined) continue;
    if (typeof value === "function") own[key] = value;
    else if (typeof value === "object") Object.assign(element.style, value);
    else if (["title", "aria-label"].includes(key)) element.setAttribute(key, visible(String(value)));
    else if (typeof value !== "boolean" || key.startsWith("aria-")) element.setAttribute(key, String(value));
    else if (value) element.setAttribute(key, "");
  }
  handlers.set(Object.assign(element, own), own);
  element.append(...nodesOf(/** @type {Children} */ (rest.slice(hasAttributes ? 1 : 0))));
  return element;
}

/**
 * Creates an HTML element. `style` takes an object, because the content policy forbids the attribute.
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {...(Attributes | Child)} rest Optional attributes, then the children.
 * @returns {HTMLElementTagNameMap[T]}
 */
export function h(tag, ...rest) {
  return fill(document.createElement(tag), rest);
}

/**
 * Creates an SVG element, like `h`.
 * @param {keyof SVGElementTagNameMap} tag
 * @param {...(Attributes | Child)} rest
 */
export function svg(tag, ...rest) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), rest);
}

/** @param {Node} node */
const keyOf = (node) => (node instanceof Element ? node.getAttribute("data-key") : null);

/**
 * Makes an element look like a newly built one.
 * @param {HTMLElement} old
 * @param {HTMLElement} fresh
 */
function patch(old, fresh) {
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) === value) continue;
    if (name === "style") old.style.cssText = fresh.style.cssText;
    else old.setAttribute(name, value);
  }
  for (const name of Object.keys(handlers.get(old) ?? {})) Object.assign(old, { [name]: null });
  const own = handlers.get(fresh) ?? {};
  handlers.set(Object.assign(old, own), own);
  show(old, [...fresh.childNodes]);
}

/**
 * Sets the children of an element by changing only the differences, so focus, selection and scroll position survive.
 * Children with `data-key` are matched by that key, all others in their order.
 * @param {Element} parent
 * @param {...Child} children
 */
export function show(parent, ...children) {
  const before = [...parent.childNodes];
  const keyed = new Map(before.map((node) => [keyOf(node), node]));
  const plain = before.filter((node) => keyOf(node) === null);
  const after = nodesOf(children).map((fresh) => {
    const key = keyOf(fresh);
    const old = key === null ? plain.shift() : keyed.get(key);
    keyed.delete(key);
    if (old?.nodeName !== fresh.nodeName) return fresh;
    if (old instanceof Element) patch(/** @type {HTMLElement} */ (old), /** @type {HTMLElement} */ (fresh));
    else if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return old;
  });
  const kept = new Set(after);
  for (const node of before) if (!kept.has(node)) node.remove();
  after.forEach((node, index) => {
    const present = parent.childNodes[index] ?? null;
    if (present !== node) parent.insertBefore(node, present);
  });
}

/**
 * Joins the class names that are set.
 * @param {...(string | false | null | undefined)} names
 */
export const classes = (...names) => names.filter(Boolean).join(" ");

/**
 * Calls `resized` whenever the element's size changes, and once at the start.
 * @param {Element} element
 * @param {AbortSignal} signal
 * @param {() => void} resized
 */
export function onResize(element, signal, resized) {
  const observer = new ResizeObserver(() => requestAnimationFrame(() => signal.aborted || resized()));
  observer.observe(element);
  signal.addEventListener("abort", () => observer.disconnect());
}

/**
 * Reads a value of the design system, for drawing on a canvas.
 * @param {string} name
 */
export const token = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

/** Whether the window has the width of a phone. */
export const isPhone = () => matchMedia("(max-width: 760px)").matches;
