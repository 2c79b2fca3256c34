// Getting started with Stave's HTTP API, using only fetch. Run it with Node.js; Stave rejects
// cross-origin requests from web pages.
//
//     node examples/clients/javascript/shop.mjs http://127.0.0.1:7501

const node = process.argv[2];

async function send(method, path, body) {
  const response = await fetch(node + path, { method, body: body && JSON.stringify(body) });
  if (response.ok) return response;
  const { error } = await response.json();
  throw new Error(`${method} ${path}: ${error.code}: ${error.message}`);
}

const call = async (...request) => (await send(...request)).json();

// route prints the bucket of each row. An invalid row does not affect the others.
async function route(...rows) {
  const { outcomes } = await call('POST', '/v1/tables/jsshop.orders:route', { rows, create_partitions: true });
  outcomes.forEach(({ route, error }, i) => {
    if (error) console.log(rows[i], 'has no bucket:', error.message);
    else console.log(rows[i], `goes to partition ${route.partition}, bucket ${route.bucket} of ${route.bucket_count}`);
  });
}

// watch yields every change after a revision to keys with a prefix. It resumes if the stream is
// closed. See docs/reference/api.md for the errors that can terminate a watch.
async function* watch(prefix, revision) {
  for (;; await new Promise((resolve) => setTimeout(resolve, 1000))) {
    const response = await send('GET', `/v1/watch?filter.key_prefix=${prefix}&from_revision=${revision}`);
    try {
      for await (const { batch, bookmark, error } of documents(response.body)) {
        if (['COMPACTED', 'RESTORED'].includes(error?.code)) return console.log('the watch ended:', error.message);
        yield* batch?.changes ?? [];
        if (!batch?.more) revision = (batch ?? bookmark)?.revision ?? revision;
      }
    } catch (err) {
      console.log('resuming the watch after an error:', err.message);
    }
  }
}

// documents yields the values of a newline-delimited JSON body.
async function* documents(body) {
  let rest = '';
  for await (const text of body.pipeThrough(new TextDecoderStream())) {
    const lines = (rest + text).split('\n');
    rest = lines.pop();
    yield* lines.map((line) => JSON.parse(line));
  }
}

await call('POST', '/v1/databases', { name: 'jsshop' });
await call('POST', '/v1/tables', {
  table: 'jsshop.orders', buckets: 4, partition_keys: ['day'], bucket_keys: ['id'],
  columns: [{ name: 'id', type: 'BIGINT' }, { name: 'day', type: 'STRING' }, { name: 'price', type: 'DECIMAL(9,2)' }],
});
await call('POST', '/v1/tables/jsshop.orders/partitions', { partitions: [{ day: 'monday' }] });
// JavaScript loses precision above 2 ** 53, so a BIGINT can also be passed as a string.
await route({ id: 3, day: 'monday', price: 14.2 }, { id: '1234567890123456789', day: 'monday' }, { id: 'x', day: 'monday' });

const written = await call('PUT', '/v1/kv/jsshop/open', { text: 'from 9 to 5' });
for await (const change of watch('jsshop/', BigInt(written.header.revision) - 1n)) {
  console.log('watch event for', change.after.key_value.key);
  break;
}

await call('POST', '/v1/tables/jsshop.orders:rescale', { buckets: 6 });
await route({ id: 3, day: 'monday' }, { id: 3, day: 'tuesday' }); // monday keeps its 4 buckets, tuesday is new

await call('DELETE', '/v1/kv/jsshop/open');
await call('DELETE', '/v1/databases/jsshop?cascade=true');
