// This client uses the types that openapi-typescript generates from a node's /openapi.json. It must compile
// in strict mode without casts, and it runs against "stave dev --demo".
import createClient from 'openapi-fetch';
import type { components, paths } from './stave.js';

declare const process: { argv: string[] };
const stave = createClient<paths>({ baseUrl: process.argv[2] });

function ok<T>(result: { data?: T; error?: components['schemas']['ErrorResponse'] }): T {
  if (result.data === undefined) throw new Error(result.error?.error.message);
  return result.data;
}

function want<T>(what: string, got: T, expected: T): void {
  if (got !== expected) throw new Error(`${what} is ${got}, want ${expected}`);
}

const params = { path: { table: 'demo.orders' } };
ok(await stave.POST('/v1/tables/{table}:rescale', { params, body: { buckets: 8 } }));
ok(await stave.POST('/v1/tables/{table}/partitions', { params, body: { partitions: [{ dt: '2026-12-17' }] } }));

const rows = [{ id: 1, dt: '2026-01-01' }, { id: 1, dt: '2026-12-17' }];
const routed = ok(await stave.POST('/v1/tables/{table}:route', { params, body: { rows } }));
want('the bucket counts', routed.outcomes.map((o) => o.route?.bucket_count).join(), '4,8');

const database = ok(await stave.GET('/v1/databases/{name}', { params: { path: { name: 'demo' } } }));
want('the type of a revision', typeof database.header.revision, 'string');
want('the result of a read', database.result, null);

const key = { path: { key: 'config/mode' } };
ok(await stave.PUT('/v1/kv/{key}', { params: key, body: { text: 'a', expected_version: 0 } }));
const conflict = await stave.PUT('/v1/kv/{key}', { params: key, body: { text: 'b', expected_version: '7' } });
want('the error code', conflict.error?.error.code, 'VERSION_CONFLICT');

// @ts-expect-error: a rescale needs a bucket count.
const incomplete = await stave.POST('/v1/tables/{table}:rescale', { params, body: {} });
want('the status of an incomplete request', incomplete.response.status, 400);

console.log('the generated client works');
