// Accounts and contracts, read only: changes are signed with an account's key, which never leaves its owner's machine.

import { getJson, getPage } from './api.js';
import { html, pageLinks, placeholder, render, table } from './element.js';
import { watch } from './feed.js';
import { count, localTime, plural } from './text.js';

const { a, code, div, h1, h2, nav, p, pre, span, strong } = html;

/** `[path, label, columns, command that creates an entry]`; a column is the name of a field. */
const LISTS = [
  ['accounts', 'Accounts', ['account', 'roles', 'host', 'description', 'created'], 'zg ledger account add NAME'],
  [
    'protocols',
    'Protocols',
    ['title', 'owner', 'researcher', 'fund', 'pay', 'dispatcher_pay'],
    "zg ledger protocol add TITLE '500.0000 ZIG' --pay '1 ZIG/cpu-hour'",
  ],
  [
    'contracts/jobs/workers',
    'Contributions',
    ['worker', 'researcher', 'total_time', 'unpaid_time'],
    'zg submit --protocol ACCOUNT -- echo hi',
  ],
  [
    'earnings',
    'Who worked for whom',
    ['customer', 'account', 'protocols', 'agreements', 'reservations', 'sum', 'due'],
    'zg submit --protocol ACCOUNT -- echo hi',
  ],
  [
    'market/workers',
    'Workers for sale',
    ['account', 'node', 'cpus', 'memory', 'cpu_price', 'to', 'busy', 'uptime', 'reputation'],
    "zg node offer NODE --price '1 ZIG/cpu-hour'",
  ],
  [
    'market/agreements',
    'Agreements',
    ['address', 'client', 'workers', 'price', 'escrow', 'state', 'end'],
    "zg ledger market buy 40 '0.1 ZIG'",
  ],
  [
    'reservations',
    'Reservations',
    ['id', 'customer_tid', 'next_action', 'epoch', 'results'],
    'zg ledger reservation add ORDER.json',
  ],
];
const TIMES = ['created', 'epoch'];
/** The columns of what an account has earned and paid. */
const HISTORY = [
  ['time', ({ epoch }) => localTime(epoch * 1000)],
  ['work', ({ job, work }) => (job ? a({ href: `#/jobs/${job}` }, work) : work)],
  ['for', ({ customer }) => a({ href: `#/ledger/accounts/${customer}` }, customer)],
  ['by', ({ account }) => a({ href: `#/ledger/accounts/${account}` }, account)],
  ['quantity', ({ quantity }) => quantity],
  ['rate', ({ rate }) => rate],
  ['sum', ({ sum }) => sum],
];

function cell(name, value) {
  if (value === null || value === '' || value === undefined) return '';
  if (name === 'account' || name === 'customer') return a({ href: `#/ledger/accounts/${value}` }, value);
  if (TIMES.includes(name)) return localTime(value * 1000);
  if (name === 'reputation') return value.score;
  if (Array.isArray(value)) return value.map((item) => item.account ?? item.state ?? item).join(', ');
  if (typeof value === 'object') return code(JSON.stringify(value));
  if (typeof value === 'boolean') return value ? 'yes' : 'no';
  return `${value}`;
}

async function showAccount(main, name, signal) {
  const path = `/api/v1/accounts/${encodeURIComponent(name)}`;
  const [account, { rows: balances }, { rows: history }] = await Promise.all([
    getJson(path, signal),
    getPage(`${path}/balances`, signal),
    getPage(`${path}/history`, signal),
  ]);
  main.append(
    h1(a({ href: '#/ledger/accounts' }, 'Accounts'), ` ${name}`),
    div(
      { class: 'figures' },
      balances.map(({ contract, balance }) => div(strong(balance), span(`issued by ${contract}`))),
    ),
    ...(history.length ? [h2('Recent payments'), table('Recent payments', HISTORY, history)] : []),
    pre(JSON.stringify(account, null, 2)),
  );
}

export async function open(main, { parts, query, signal }) {
  if (parts[1] === 'accounts' && parts[2]) return showAccount(main, parts[2], signal);
  const path = parts.slice(1).join('/') || 'accounts';
  const [, label, names, command] = LISTS.find(([known]) => known === path) ?? LISTS[0];
  const [summary, list] = [p({ class: 'note' }), div()];
  main.append(
    h1('Ledger'),
    summary,
    nav(
      { 'aria-label': 'Lists' },
      LISTS.map(([to, title]) => a({ href: `#/ledger/${to}`, 'aria-current': to === path && 'page' }, title)),
    ),
    list,
  );
  const load = async () => {
    const after = query.get('after');
    const [ledger, { rows, next }] = await Promise.all([
      getJson('/api/v1/ledger', signal),
      getPage(`/api/v1/${path}${after ? `?after=${encodeURIComponent(after)}` : ''}`, signal),
    ]);
    render(
      summary,
      `Height ${count(+ledger.height)}, ${plural(ledger.accounts, 'account')}, hash `,
      code({ title: ledger.hash }, ledger.hash.slice(0, 16)),
    );
    const columns = names.map((name) => [name.replaceAll('_', ' '), (row) => cell(name, row[name])]);
    const empty = `No ${label.toLowerCase()} yet. Create the first from a shell:`;
    render(
      list,
      rows.length ? table(label, columns, rows) : placeholder(empty, command),
      pageLinks(`ledger/${path}`, after, next),
    );
  };
  await load();
  watch(load, signal, 2000);
}
