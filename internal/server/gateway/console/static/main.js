// Application shell: navigation, node status, token and theme.

import { parseAddress } from './address.js';
import { get, nodeURL, token } from './api.js';
import { need, page } from './data.js';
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
let session = new AbortController();
let statusSource = null; // the source of the cluster status, which all views share
const followers = new Set();

// cluster lets a view show the status. follow calls render with each change until signal is aborted.
const cluster = {
  get source() { return statusSource; },
  follow(signal, render) {
    followers.add(render);
    signal.addEventListener('abort', () => followers.delete(render));
  },
};

// start reads everything again, with the current token.
function start() {
  session.abort();
  session = new AbortController();
  statusSource = need({
    signal: session.signal,
    read: (signal) => get('/v1/cluster', { query_members: true }, signal),
    isOutdated: ({ header }) => !header.leader?.node_id,
    render() {
      showNotice(statusSource.value, statusSource.error);
      for (const render of followers) render();
    },
  });
  route();
}

// showNotice shows a banner that explains why the page may be out of date, or else the worst problem
// of the verdict.
function showNotice(status, failure) {
  if (!status && !failure) return;
  const leader = status?.header.leader?.node_id;
  $('node').className = failure ? 'bad' : page.isStale && status.verdict.healthy ? 'note' : verdictKind(status.verdict);
  show($('node'), status ? h('span', { title: 'The node that serves this page' }, status.node_id) : 'This node',
    failure ? (failure.status === 401 ? ' requires a token' : ' is not responding') : leader ? (leader === status.node_id ? ' is the leader' : ` follows ${leader}`) : ' has no leader');
  document.title = status ? `${status.node_id} · Stave` : 'Stave';
  if (failure?.status === 401) {
    openToken(true);
    show($('notice'), h('p.bad', null, h('b', null, 'You are not authenticated. '), sentence(failure.message)));
  } else if (failure) {
    const others = (status?.members ?? []).filter((m) => m.member.node_id !== status.node_id && m.member.http_address);
    show($('notice'), h('p.bad', null, h('b', null, failure.status ? `${sentence(failure.message)} ` : 'This node is not responding. '),
      status && `The data shown is ${span(Date.now() - cluster.source.readAt)} old. `,
      others.length > 0 && ['Other nodes: ', others.map((m, i) => [i > 0 && ', ', h('a', { href: nodeURL(m.member) }, m.member.node_id)]), '.']));
  } else if (!leader) {
    const age = status.header.age_ms;
    show($('notice'), h('p.warn', null, h('b', null, 'This node has no leader. '),
      age ? `The data shown is ${span(Number(age))} old. ` : 'The data shown may be out of date. ',
      'Writes are blocked until a quorum of voters is available.'));
  } else if (page.isStale) {
    show($('notice'), h('p.warn', null, h('b', null, 'Some of this page could not be refreshed. '), 'Retrying…'));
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
  const { view: name, argument } = parseAddress();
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
  start();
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
start();
