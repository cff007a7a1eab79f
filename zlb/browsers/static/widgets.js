// DOM helpers. Data enters the page only as text, and elements are updated in place to keep focus and selection.

/** What a program prints to colour its output, or to move the cursor. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: they begin with ESC
const TERMINAL_CODES = /\x1b\[[0-?]*[ -/]*[@-~]/g;
const SVG = "http://www.w3.org/2000/svg";
const PALETTE = "#4f80d9 #37a794 #dfa23f #9678d3 #dc7468 #5db4dc #8fb04e #d279ad #b08660 #6c7fa3".split(" ");
const WINDOW_ROWS = 30;
const ROWS_ABOVE = 7;
/** @type {Map<string, string>} */
const colours = new Map([["", ""]]);

/**
 * @param {string} selector
 * @param {ParentNode} root
 */
export function find(selector, root = document) {
  const found = root.querySelector(selector);
  if (!found) throw new Error(`no element matches ${selector}`);
  return /** @type {HTMLElement} */ (found);
}

/** @param {string} selector */
export const findInput = (selector) => /** @type {HTMLInputElement} */ (find(selector));

/**
 * @param {HTMLElement} element
 * @param {string} text
 */
export function show(element, text, className = element.className) {
  const plain = String(text ?? "").replace(TERMINAL_CODES, "");
  if (element.textContent !== plain) element.textContent = plain;
  if (element.className !== className) element.className = className;
}

/**
 * For a button whose first click changes its meaning, or puts another button in its place.
 * @param {HTMLElement} element the button, or its parent
 */
export function ignoreDoubleClicks(element) {
  /** @param {MouseEvent} event */
  const filter = (event) => {
    if (event.detail < 2) return;
    event.preventDefault();
    event.stopPropagation();
  };
  element.addEventListener("click", filter, { capture: true });
}

/**
 * Give an element the colour of a node.
 * @param {HTMLElement} element
 * @param {string} node
 */
export function tint(element, node) {
  const colour = colours.get(node) ?? PALETTE[(colours.size - 1) % PALETTE.length];
  colours.set(node, colour);
  element.style.setProperty("--peer", colour);
}

/**
 * Add or remove children until there are `count`, and return them.
 * @param {HTMLElement} parent
 * @param {number} count
 * @param {string | HTMLElement} template a tag name, or an element to copy
 */
export function resize(parent, count, template) {
  const children = /** @type {HTMLElement[]} */ ([...parent.children]);
  for (const surplus of children.splice(count)) surplus.remove();
  const model = typeof template === "string" ? document.createElement(template) : template;
  while (children.length < count) children.push(parent.appendChild(/** @type {HTMLElement} */ (model.cloneNode(true))));
  return children;
}

/**
 * Draw an area chart from zero to the largest value, with the newest value at the right edge.
 * @param {HTMLElement} parent
 * @param {number[]} values
 */
export function chart(parent, values) {
  if (!parent.firstChild) {
    const svg = parent.appendChild(document.createElementNS(SVG, "svg"));
    svg.setAttribute("class", "chart");
    svg.setAttribute("aria-hidden", "true");
    svg.setAttribute("viewBox", "0 -105 1000 110");
    svg.setAttribute("preserveAspectRatio", "none");
    svg.append(document.createElementNS(SVG, "path"));
  }
  const SAMPLES_MIN = 30;
  const padded = [...Array(Math.max(0, SAMPLES_MIN - values.length)).fill(0), ...values];
  const step = 1000 / (padded.length - 1);
  const scale = -100 / (Math.max(...padded) || 1);
  const points = padded.map((value, index) => `${Math.round(index * step)},${Math.round(value * scale)}`);
  // The outline closes outside the view box, so only its top is stroked.
  find("path", parent).setAttribute("d", `M-50,50V${Math.round(padded[0] * scale)}L${points.join(" ")}h50V50z`);
}

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => string | number[]} value text, or the values of a chart
 * @property {string | ((row: Row) => string)} [style] class names
 * @property {(row: Row) => string} [hint] a tooltip
 */

/**
 * Draw a table, and hide it if it is empty. Rows that begin with a peer get its colour.
 * A long table has rows of equal height, and only those near its scroll position exist.
 * @template {object} Row
 * @param {HTMLElement} element
 * @param {string} label
 * @param {Row[]} rows
 * @param {Column<Row>[]} columns
 */
export function table(element, label, rows, columns) {
  element.classList.add("table");
  Object.assign(element, { role: "table", ariaLabel: label, tabIndex: 0, hidden: !rows.length });
  const template = Object.assign(document.createElement("div"), { role: "row", className: "row" });
  for (const cell of resize(template, columns.length, "span")) cell.role = "cell";
  const isLong = rows.length > WINDOW_ROWS;
  const first = isLong ? findWindow(element, rows.length) : 0;
  const shown = rows.slice(first, first + WINDOW_ROWS);
  element.classList.toggle("long", isLong);
  element.ariaRowCount = String(rows.length + 1);
  element.onscroll = isLong ? () => table(element, label, rows, columns) : null;
  const [head, ...lines] = resize(element, shown.length + 1, template);
  head.classList.add("head");
  resize(head, columns.length, "span").forEach((cell, index) => {
    cell.role = "columnheader";
    show(cell, columns[index].title, columns[index].style === "number" ? "number" : "");
  });
  shown.forEach((row, index) => {
    lines[index].ariaRowIndex = String(first + index + 2);
    if (columns[0].style === "peer" && "node" in row) tint(lines[index], String(row.node));
    let cell = /** @type {HTMLElement} */ (lines[index].firstChild);
    for (const { value, style, hint } of columns) {
      const content = value(row);
      if (typeof content === "string") show(cell, content, typeof style === "function" ? style(row) : style);
      else chart(cell, content);
      if (hint) cell.title = hint(row);
      cell = /** @type {HTMLElement} */ (cell.nextSibling);
    }
  });
  if (!isLong) return;
  const height = lines[0].getBoundingClientRect().height;
  element.style.setProperty("--above", `${first * height}px`);
  element.style.setProperty("--below", `${(rows.length - first - WINDOW_ROWS) * height}px`);
}

/**
 * Return the first row to draw of a long table.
 * @param {HTMLElement} element
 * @param {number} count
 */
function findWindow(element, count) {
  if (!element.firstChild) return 0;
  const top = Math.floor((count * element.scrollTop) / (element.scrollHeight || 1));
  return Math.max(0, Math.min(top - ROWS_ABOVE, count - WINDOW_ROWS));
}
