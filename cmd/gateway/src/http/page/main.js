// The console's frame: it signs in, and shows the view that the address names.
//
//   main ─► overview/, values/, databases/, nodes/   the views
//        ─► ui/                                      elements, dialogs, charts
//        ─► core/                                    requests, rights, addresses, bytes
//
// Invariant: opening an address only reads. So a link from another site cannot make the console write.

import { here, replace } from './core/address.js';
import { may, session } from './core/api.js';
import { monitor, startMonitor, whenPolled } from './core/monitor.js';
import { databaseView } from './databases/database.js';
import { databasesView } from './databases/list.js';
import { nodesView } from './nodes/view.js';
import { verdict } from './overview/health.js';
import { overviewView } from './overview/view.js';
import { signIn } from './sign-in.js';
import { byId, setText } from './ui/dom.js';
import { clock } from './ui/format.js';
import { icon } from './ui/icons.js';
import { empty, heading, notice, stack } from './ui/widgets.js';
import { valuesView } from './values/list.js';
import { valueView } from './values/value.js';

/** By the path of the address: the view, its entry in the navigation, and the scope that it needs. */
const VIEWS = new Map([
  ['overview', { show: overviewView, section: 'overview', scope: 'monitor' }],
  ['values', { show: valuesView, section: 'values', scope: 'read' }],
  ['value', { show: valueView, section: 'values', scope: 'read' }],
  ['databases', { show: databasesView, section: 'databases', scope: 'read' }],
  ['database', { show: databaseView, section: 'databases', scope: 'read' }],
  ['nodes', { show: nodesView, section: 'nodes', scope: 'monitor' }],
]);

const links = [...byId('sections').querySelectorAll('a')];
/** Ends the requests and timers of the present view. */
let leaving = new AbortController();

function show() {
  leaving.abort();
  leaving = new AbortController();
  for (const dialog of document.querySelectorAll('dialog')) if (!dialog.dataset.hasText) dialog.close();
  if (!here().path) replace(home());
  const { path, options } = here();
  const view = VIEWS.get(path);
  for (const link of links) link.ariaCurrent = link.hash === `#/${view?.section}` ? 'page' : null;
  byId('view').replaceChildren(contentOf(view, options));
  const title = byId('view').querySelector('h1');
  document.title = `${title.textContent} · Tako`;
  title.focus();
  scrollTo(0, 0);
}

function home() {
  if (may('monitor')) return 'overview';
  return session.rights.database ? 'databases' : 'values';
}

function contentOf(view, options) {
  const refusal = (title, cause, cure) => stack(heading(title), empty('alert', cause, cure));
  if (!view) return refusal('Not found', 'The console has no such view', 'Choose one in the navigation.');
  if (may(view.scope)) return view.show(options, leaving.signal);
  return refusal(
    'Not allowed',
    `This view needs a token with the scope ${view.scope}`,
    'Sign out, and enter another one.',
  );
}

function showHealth() {
  const { cluster, error, since } = monitor;
  const { level, word } = error ? { level: 'bad', word: 'Not reachable' } : verdict(cluster);
  byId('ready').className = `badge ${level}`;
  setText(byId('ready'), word);
  setText(byId('process'), cluster ? `${cluster.process} · ${cluster.version}` : '');
  document.body.classList.toggle('stale', Boolean(error));
  const text = error
    ? `The cluster's state is unknown since ${clock(since)}. ${error.message} The console keeps trying.`
    : '';
  if (byId('notice').textContent !== text) byId('notice').replaceChildren(text && notice('bad', text));
}

for (const link of links) link.prepend(icon(link.hash.slice(2)));
byId('skip').addEventListener('click', () => byId('view').querySelector('h1')?.focus());
addEventListener('keydown', (event) => {
  const search = byId('search');
  if (event.key !== '/' || !search || document.activeElement.matches('input, textarea, select')) return;
  event.preventDefault();
  search.focus();
});

await signIn();
addEventListener('hashchange', show);
show();
if (may('monitor')) {
  whenPolled(showHealth);
  startMonitor();
}
