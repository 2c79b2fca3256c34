// Client for the JSON API. It uses stale reads, so that any node can serve them, even without a quorum.
// An optional field that is not set, such as the leader of a bucket, is absent from a response.

const tokenKey = 'stave.token';

export const token = {
  get: () => sessionStorage.getItem(tokenKey) ?? '',
  set: (text) => (text ? sessionStorage.setItem(tokenKey, text) : sessionStorage.removeItem(tokenKey)),
};

// APIError is an error returned by the API. code is the error name, such as TABLE_NOT_EXIST.
export class APIError extends Error {
  constructor(status, { code, message }) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

async function call(path, query, signal, accept, body) {
  const url = new URL(`.${path}`, location.href); // the console may be mounted below a prefix
  for (const [key, value] of Object.entries(query)) {
    for (const v of [value].flat()) if (v !== undefined && v !== '') url.searchParams.append(key, v);
  }
  const headers = { Accept: accept, 'X-Requested-With': 'stave-console' }; // behind a proxy, this header proves the origin
  if (token.get()) headers.Authorization = `Bearer ${token.get()}`;
  const response = await fetch(url, { method: body ? 'POST' : 'GET', body, headers, signal, cache: 'no-store' });
  if (response.ok) return response;
  const payload = await response.json().catch(() => null);
  throw new APIError(response.status, payload?.error ?? { code: `HTTP ${response.status}`, message: response.statusText });
}

// timeout limits each request other than a watch, so that a silent node makes the page stale.
const timeout = 5000;
const limited = (signal) => AbortSignal.any([signal, AbortSignal.timeout(timeout)]);

// get returns one JSON document.
export async function get(path, query, signal) {
  return (await call(path, query, limited(signal), 'application/json')).json();
}

// route returns the route of a row. The row is sent exactly as typed, because JSON.parse would round
// large numbers.
export async function route(table, row, signal) {
  try {
    JSON.parse(row);
  } catch (e) {
    throw new APIError(400, { code: 'INVALID_ARGUMENT', message: `the row is not valid JSON: ${e.message}` });
  }
  const body = `{"consistency":{"level":"${stale['consistency.level']}"},"explain":true,"rows":[${row}]}`;
  const [{ route, error }] = (await (await call(`${table}:route`, {}, limited(signal), 'application/json', body)).json()).outcomes;
  if (error) throw new APIError(200, error);
  return route;
}

// nodeURL returns the address of the current view on another node.
export const nodeURL = (member) => `${location.protocol}//${member.http_address}/${location.hash}`;

export const stale = { 'consistency.level': 'CONSISTENCY_LEVEL_STALE' };

// pages yields the pages of a list. The limit applies only to the first page, so that the first
// page arrives quickly.
export async function* pages(path, query, signal, limit) {
  for (let from; ; limit = undefined) {
    const page = await get(path, { ...query, from, limit }, signal);
    yield page;
    if (!page.next) return;
    from = page.next;
  }
}

// firstRows reads the pages of a list until it has count rows. The pick function returns the rows of a page.
export async function firstRows(path, query, signal, count, pick) {
  const rows = [];
  let next = query.from;
  do {
    const page = await get(path, { ...query, from: next, limit: count - rows.length }, signal);
    rows.push(...pick(page));
    next = page.next;
  } while (next && rows.length < count);
  return { rows, next };
}

// watch yields the messages of a watch. It throws an APIError if the node cancels the watch.
export async function* watch(query, signal) {
  const response = await call('/v1/watch', query, signal, 'application/x-ndjson');
  let rest = '';
  for await (const text of texts(response.body.pipeThrough(new TextDecoderStream()))) {
    const lines = (rest + text).split('\n');
    rest = lines.pop();
    for (const line of lines) {
      if (!line) continue;
      const message = JSON.parse(line);
      if (message.error) throw new APIError(response.status, message.error);
      yield message;
    }
  }
}

// temporary contains the error codes after which a watch is reopened.
const temporary = new Set(['UNAVAILABLE', 'BUSY']);

// follow yields the messages of a watch, and resumes it after the last revision when the connection
// breaks. It disconnects while the page is hidden, because browsers limit the connections per host. It
// throws an APIError if it cannot resume (COMPACTED or RESTORED).
export async function* follow(query, signal) {
  const where = {};
  while (!signal.aborted) {
    const run = new AbortController();
    const end = () => (signal.aborted || document.hidden) && run.abort();
    signal.addEventListener('abort', end);
    document.addEventListener('visibilitychange', end);
    try {
      if (!document.hidden) {
        for await (const m of watch({ ...query, ...where }, run.signal)) {
          if (m.hello) {
            where.from_revision ??= query.from_revision ?? m.hello.current_revision;
            where['incarnation.number'] = m.hello.incarnation.number;
            where['incarnation.random'] = m.hello.incarnation.random;
          }
          if (m.bookmark || (m.batch && !m.batch.more)) where.from_revision = (m.bookmark ?? m.batch).revision;
          yield m;
        }
      }
    } catch (e) {
      if (e instanceof APIError && !temporary.has(e.code)) throw e;
    } finally {
      signal.removeEventListener('abort', end);
      document.removeEventListener('visibilitychange', end);
      run.abort();
    }
    await pause(1000, signal);
  }
}

async function* texts(stream) { // some browsers cannot iterate a stream
  const reader = stream.getReader();
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      yield value;
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

// pause waits for ms milliseconds. It returns false immediately if signal is aborted.
function pause(ms, signal) {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal.removeEventListener('abort', end);
      resolve(!signal.aborted);
    };
    const timer = setTimeout(end, ms);
    signal.addEventListener('abort', end);
    if (signal.aborted) end();
  });
}
