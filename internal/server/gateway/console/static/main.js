// Application shell: navigation, node status, token and theme.

import { get, nodeURL, repeat, token } from './api.js';
import { h, show } from './element.js';
import { sentence, span } from './format.js';
import { openCluster } from './cluster.js';
import { openEvents } from './events.js';
import { findingKind, findingText, verdictKind } from './health.js';
import { openKeys } from './keys.js';
import { openServers } from './servers.js';
import { openSessions } from './sessions.js';
import { openTable } from './table.js';
import { openTables } from './tables.js';
import { openZnodes } from './znodes.js';

const $ = (id) => document.getElementById(id);
let polling = new AbortController();

// cluster stores the latest cluster status, which all views share.
const cluster = {
  status: null,
  failure: null,
  updatedAt: Date.now(),
  listeners: new Set(),
  // follow calls f with the latest status and with each new one until signal is aborted.
  follow(signal, f) {
    this.listeners.add(f);
    signal.addEventListener('abort', () => this.listeners.delete(f));
    if (this.status) f(this.status);
  },
};

async function refreshStatus() {
  try {
    cluster.status = await get('/v1/cluster', { query_members: true }, AbortSignal.timeout(5000));
    cluster.failure = null;
    cluster.updatedAt = Date.now();
  } catch (e) {
    cluster.failure = e;
  }
  showNotice();
  if (!cluster.failure) for (const f of cluster.listeners) f(cluster.status);
  return cluster.failure;
}

// showNotice shows a banner that explains why the page may be out of date, or else the worst problem
// of the verdict.
function showNotice() {
  const { status, failure } = cluster;
  const leader = status?.header.leader?.node_id;
  $('node').className = failure ? 'bad' : verdictKind(status.verdict);
  show($('node'), status ? h('span', { title: 'The node that serves this page' }, status.node_id) : 'This node',
    failure ? (failure.status === 401 ? ' requires a token' : ' is not responding') : leader ? (leader === status.node_id ? ' is the leader' : ` follows ${leader}`) : ' has no leader');
  document.title = status ? `${status.node_id} · Stave` : 'Stave';
  if (failure?.status === 401) {
    openToken(true);
    show($('notice'), h('p.bad', null, h('b', null, 'You are not authenticated. '), sentence(failure.message)));
  } else if (failure) {
    const others = (status?.members ?? []).filter((m) => m.member.node_id !== status.node_id && m.member.http_address);
    show($('notice'), h('p.bad', null, h('b', null, failure.status ? `${sentence(failure.message)} ` : 'This node is not responding. '),
      status && `The data shown is ${span(Date.now() - cluster.updatedAt)} old. `,
      others.length > 0 && ['Other nodes: ', others.map((m, i) => [i > 0 && ', ', h('a', { href: nodeURL(m.member) }, m.member.node_id)]), '.']));
  } else if (!leader) {
    const age = status.header.age_ms;
    show($('notice'), h('p.warn', null, h('b', null, 'This node has no leader. '),
      age ? `The data shown is ${span(Number(age))} old. ` : 'The data shown may be out of date. ',
      'Writes are blocked until a quorum of voters is available.'));
  } else if (status.verdict.healthy) {
    show($('notice'));
  } else {
    const [worst] = status.verdict.findings;
    show($('notice'), h(`p.problem.${findingKind(worst)}`, null, h('b', null, `${worst.code} `), findingText(worst), '. ',
      h('a', { href: '#/cluster' }, 'Show all findings')));
  }
}

const views = {
  cluster: openCluster, tables: openTables, table: openTable, servers: openServers, keys: openKeys, sessions: openSessions, znodes: openZnodes, events: openEvents,
};
let current = new AbortController();

// route opens the view for a URL fragment such as #/table/shop.orders.
function route() {
  const [, name, argument = ''] = location.hash.match(/^#\/(\w+)\/?(.*)$/) ?? ['', 'cluster'];
  const open = Object.hasOwn(views, name) ? views[name] : openCluster;
  current.abort();
  current = new AbortController();
  const section = name === 'table' ? 'tables' : name;
  for (const link of document.querySelectorAll('nav a')) {
    if (link.getAttribute('href') === `#/${section}`) link.setAttribute('aria-current', 'page');
    else link.removeAttribute('aria-current');
  }
  const root = h('div', { class: name });
  $('view').replaceChildren(root);
  let decoded;
  try {
    decoded = decodeURIComponent(argument);
  } catch {
    show(root, h('p.bad', null, 'The address ', h('code', null, location.hash), ' is not valid percent-encoded UTF-8. Write a percent sign as %25.'));
    return;
  }
  open({ root, signal: current.signal, cluster, argument: decoded });
}

function openToken(open) {
  $('token').hidden = !open;
  $('access').setAttribute('aria-expanded', String(open));
}

$('access').onclick = () => {
  openToken($('token').hidden);
  if (!$('token').hidden) $('secret').focus();
};

function useToken(text) {
  token.set(text);
  $('secret').value = '';
  $('access').classList.toggle('set', text !== '');
  openToken(false);
  polling.abort();
  polling = new AbortController();
  repeat(2000, polling.signal, refreshStatus);
  route();
}

$('token').onsubmit = (event) => {
  event.preventDefault();
  useToken($('secret').value.trim());
};
$('forget').onclick = () => useToken('');
$('access').classList.toggle('set', token.get() !== '');

const themes = ['', 'light', 'dark']; // '' follows the system setting

function showTheme(theme) {
  document.documentElement.dataset.theme = theme;
  $('theme').textContent = `◐ ${theme || 'auto'}`;
  $('theme').title = 'Color theme: system, light or dark';
  dispatchEvent(new Event('theme'));
}

$('theme').onclick = () => {
  const next = themes[(themes.indexOf(localStorage.getItem('stave.theme') ?? '') + 1) % themes.length];
  localStorage.setItem('stave.theme', next);
  showTheme(next);
};
showTheme(localStorage.getItem('stave.theme') ?? '');
matchMedia('(prefers-color-scheme: dark)').onchange = () => dispatchEvent(new Event('theme'));

addEventListener('hashchange', () => {
  route();
  $('view').focus({ preventScroll: true });
  scrollTo(0, 0);
});
route();
repeat(2000, polling.signal, refreshStatus);
