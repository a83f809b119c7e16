// Elements and texts: puts data onto the page. Data never becomes markup, because ids and events
// may hold any text. It becomes only text nodes, and attributes that the browser does not execute.

const SVG = 'http://www.w3.org/2000/svg';

/**
 * @typedef {Record<string, string | number | boolean | null | undefined>} Attributes
 * @typedef {Node | string | false | null | undefined} Child
 */

const isGiven = (value) => value !== undefined && value !== null && value !== false;

/** The element with this id. */
export const byId = (id) => document.getElementById(id);

/**
 * Creates an HTML element. Strings become text. Attributes and children that are `false` or missing are left out.
 * @template {keyof HTMLElementTagNameMap} Name
 * @param {Name} name @param {Attributes} attributes @param {Child[]} children
 * @returns {HTMLElementTagNameMap[Name]}
 */
export function el(name, attributes = {}, ...children) {
  return filled(document.createElement(name), attributes, children);
}

/** Creates an SVG element in the same way. */
export function svg(name, attributes = {}, ...children) {
  return filled(document.createElementNS(SVG, name), attributes, children);
}

function filled(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (isGiven(value)) element.setAttribute(name, value === true ? '' : value);
  }
  element.append(...children.filter(isGiven));
  return element;
}

/** Sets a text only if it changed, which keeps the selection. */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Replaces an element's content with these nodes, only if they changed. */
export function setNodes(element, ...nodes) {
  const next = el('span', {}, ...nodes);
  const old = element.firstChild;
  const isSame = element.childNodes.length === 1 && next.isEqualNode(old);
  if (!isSame) element.replaceChildren(next);
}

/** A name in a sentence, which its right-to-left letters do not turn. */
export const quoted = (text) => el('bdi', {}, text);

/** Replaces only changed rows, which keeps focus and selection. */
export function fill(body, rows) {
  rows.forEach((row, at) => {
    const old = body.children[at];
    if (!old) body.append(row);
    else if (!old.isEqualNode(row)) old.replaceWith(row);
  });
  while (rows.length < body.children.length) body.lastElementChild.remove();
}

/** Shows names and values in a `dl`. `rows` is `[[name, value, title], …]`. */
export function facts(place, rows) {
  rows.forEach(([name, value, title], at) => {
    const group = place.children[at] ?? place.appendChild(el('div', {}, el('dt'), el('dd')));
    setText(group.firstChild, name);
    setText(group.lastChild, value);
    group.title = title ?? '';
  });
  while (rows.length < place.children.length) place.lastChild.remove();
}

/** A bucket's colour sample; `place` −1 gives none. */
export function swatch(place) {
  const box = el('span', { class: 'swatch', 'aria-hidden': 'true' });
  return place < 0 ? box : hued(box, place);
}

/** Colours an element by its bucket; neighbours differ much. */
export function hued(element, place) {
  element.style.setProperty('--hue', String((255 + place * 137.5) % 360));
  return element;
}
