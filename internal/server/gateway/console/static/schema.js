// Shows the columns and properties of a table.

import { h, table } from './element.js';

export function schema(t) {
  const { id, columns } = t.schemas.at(-1);
  const keys = { 'primary key': t.primary_key, 'partition key': t.partition_keys, 'bucket key': t.bucket_keys };
  const roles = (name) => Object.keys(keys).filter((role) => keys[role].includes(name)).join(', ');
  const properties = Object.entries({ ...t.properties, ...t.custom_properties }).sort(([a], [b]) => (a < b ? -1 : 1));
  return [
    h('section', null, h('h2', null, 'Columns ', h('span.note', null, `schema ${id}`)),
      table(['Name', 'Type', 'Keys and comment'], columns.map((c) => [c.id,
        c.name, h('code', null, c.type), h('span', null, roles(c.name), c.comment && h('div.note', null, c.comment))]))),
    h('section', null, h('h2', null, 'Properties'),
      table(['Key', 'Value'], properties.map(([key, value]) => [key, h('code', null, key), value])))];
}
