// The state of a view is in the fragment of the address, as in #/table/shop.orders?filter=2026&partition=2026-01-05.
// A reload, the back button and a copied link therefore show the same. The token is never in the address.

/**
 * Returns the parts of the current address. The argument is still percent-encoded.
 * @returns {{ view: string, argument: string, query: URLSearchParams }}
 */
export function parseAddress() {
  const [, view = 'cluster', argument = '', query = ''] = location.hash.match(/^#\/(\w+)\/?([^?]*)\??(.*)$/) ?? [];
  return { view, argument, query: new URLSearchParams(query) };
}

/**
 * @param {string} name
 * @returns {string} The value of a parameter, or ''.
 */
export const parameter = (name) => parseAddress().query.get(name) ?? '';

/**
 * Changes parameters without a new entry in the history, and without opening the view again. '' removes one.
 * @param {Record<string, string>} changes
 */
export function setParameters(changes) {
  const { view, argument, query } = parseAddress();
  for (const [name, value] of Object.entries(changes)) {
    if (value === '') query.delete(name);
    else query.set(name, value);
  }

  const hash = `#/${view}${argument && `/${argument}`}${query.size > 0 ? `?${query}` : ''}`;
  if (hash !== location.hash) history.replaceState(null, '', hash);
}

/**
 * Keeps a field in a parameter. The empty parameter stands for the field's initial value.
 * @template {HTMLInputElement | HTMLSelectElement} Field
 * @param {string} name
 * @param {Field} field
 * @param {() => void} changed
 * @returns {Field}
 */
export function bind(name, field, changed) {
  const initial = field.value;
  field.value = parameter(name) || initial;
  if (field instanceof HTMLSelectElement && field.selectedIndex < 0) field.value = initial;

  field.addEventListener(field instanceof HTMLSelectElement ? 'change' : 'input', () => {
    setParameters({ [name]: field.value === initial ? '' : field.value, rows: '' });
    changed();
  });
  return field;
}

/** The number of rows that a list shows at first, and that each click adds. */
export const pageSize = 200;

/** @returns {number} The number of rows that the view's list shows. */
export const shownRows = () => Math.max(pageSize, Number.parseInt(parameter('rows'), 10) || 0);
