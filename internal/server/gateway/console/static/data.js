// The data layer. A view declares what it needs with need(), and never polls or retries by itself.
//
// A source is loading until its first response, and current after one. It is stale if it has a value that it could not
// refresh, and failed if it has none or the node has rejected the request. While any source is stale, so is the page.

/** @typedef {'loading' | 'current' | 'stale' | 'failed'} State */

/** @typedef {Error & { status?: number, code?: string }} Failure An APIError, or an error of the connection. */

/**
 * @template T
 * @typedef {object} Source
 * @property {State} state
 * @property {T | undefined} value It is undefined unless the state is current or stale.
 * @property {Failure | undefined} error
 * @property {number} readAt The time of the value, as from Date.now.
 * @property {() => void} refresh Reads again now, and keeps the value meanwhile.
 * @property {() => void} reset Reads again now, after the arguments of the read have changed.
 */

/**
 * @template T
 * @typedef {object} Need
 * @property {AbortSignal} signal Ends the source.
 * @property {(signal: AbortSignal, publish: (value: T) => void) => Promise<T | undefined>} read Returns the value. A
 *   watch publishes its values instead, and is started again when it returns.
 * @property {() => void} render Shows the source. It is called soon after each change, also of the page's state.
 * @property {number} [every] The milliseconds between reads, or Infinity to read only on request.
 * @property {(value: T) => boolean} [isOutdated] Makes the page stale, although the value is current.
 */

const defaultInterval = 2000;

/** @type {Set<{ isStale: () => boolean, render: () => void }>} */
const sources = new Set();

/** The state of the page as a whole. */
export const page = { isStale: false };

function updatePage() {
  const isStale = [...sources].some((s) => s.isStale());
  if (isStale === page.isStale) return;
  page.isStale = isStale;
  document.body.classList.toggle('stale', isStale);
  for (const s of sources) s.render();
}

/**
 * A transient failure says nothing about the data, so an earlier value is kept.
 * @param {Failure} error
 */
const isTransient = ({ status }) => status === undefined || status === 429 || status >= 500;

/**
 * A denial is not repeated, because each one is written to the audit log.
 * @param {Failure} error
 */
const isDenial = ({ status }) => status === 401 || status === 403;

/**
 * Keeps a value up to date. It sends nothing while the tab is hidden.
 * @template T
 * @param {Need<T>} options
 * @returns {Source<T>}
 */
export function need({ signal, read, render, every = defaultInterval, isOutdated = () => false }) {
  let attempt = new AbortController();
  let timer = 0;
  let isDue = false; // a read was skipped, because the tab was hidden

  /** @type {Source<T>} */
  const source = {
    state: 'loading',
    value: undefined,
    error: undefined,
    readAt: 0,
    refresh: () => void run(),
    reset() {
      change('loading', undefined, undefined);
      void run();
    },
  };
  const entry = {
    isStale: () => source.state === 'stale' || (source.value !== undefined && isOutdated(source.value)),
    render: () => queueMicrotask(() => signal.aborted || render()),
  };

  /** @type {(state: State, value: T | undefined, error: Failure | undefined) => void} */
  function change(state, value, error) {
    const isSame = state === source.state && value === source.value && error === source.error;
    Object.assign(source, { state, value, error });
    if (isSame) return;
    updatePage();
    entry.render();
  }

  async function run() {
    attempt.abort();
    clearTimeout(timer);
    isDue = document.hidden;
    if (isDue && source.value !== undefined) change('stale', source.value, undefined);
    if (isDue || signal.aborted) return;

    attempt = new AbortController();
    const mine = AbortSignal.any([signal, attempt.signal]);
    const wait = await readOnce(mine);
    if (!mine.aborted && wait < Infinity) timer = setTimeout(run, wait);
  }

  /**
   * @param {AbortSignal} mine
   * @returns {Promise<number>} The time until the next read.
   */
  async function readOnce(mine) {
    /** @param {T | undefined} value */
    const publish = (value) => {
      if (mine.aborted || value === undefined) return;
      source.readAt = Date.now();
      change('current', value, undefined);
    };

    try {
      publish(await read(mine, publish));
      return every;
    } catch (thrown) {
      if (mine.aborted) return Infinity;
      const error = /** @type {Failure} */ (thrown);
      const kept = isTransient(error) ? source.value : undefined;
      change(kept === undefined ? 'failed' : 'stale', kept, error);
      if (isDenial(error)) return Infinity;
      return isTransient(error) ? defaultInterval : Math.max(every, defaultInterval);
    }
  }

  sources.add(entry);
  signal.addEventListener('abort', () => {
    sources.delete(entry);
    updatePage();
  });
  document.addEventListener('visibilitychange', () => isDue && run(), { signal });
  entry.render();
  queueMicrotask(run); // the caller may refer to the source in read
  return source;
}
