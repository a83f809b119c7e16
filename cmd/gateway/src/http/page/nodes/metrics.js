// Turns Prometheus' text format into points of charts: counters become rates, and histograms become
// quantiles. All functions are pure. A value is `null` if the process does not report it: a proxy
// has no votes. It is also `null` if nothing was measured: no requests, no latency.

export const OPERATIONS = ['read', 'write', 'change', 'sql'];
/** Intervals between samples that a latency covers. With fewer, the 99th percentile jumps. */
const LATENCY_SAMPLES = 5;

/** The series of each metric by its name: `[{labels, value}]`. */
export function parse(text) {
  const families = new Map();
  for (const line of text.split('\n')) {
    const match = /^([A-Za-z_:][\w:]*)(?:\{(.*)\})? (\S+)/.exec(line);
    const value = match?.[3] === '+Inf' ? Infinity : Number(match?.[3]);
    if (Number.isNaN(value)) continue;
    const labels = {};
    for (const [, name, value] of (match[2] ?? '').matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)) {
      labels[name] = value;
    }
    if (!families.has(match[1])) families.set(match[1], []);
    families.get(match[1]).push({ labels, value });
  }
  return families;
}

/** The values that the page keeps of one answer. `at` is in seconds; `run` changes at a restart. */
export function sample(text, at, run) {
  const families = parse(text);
  const one = (name) => families.get(name)?.[0]?.value ?? null;
  const by = (name, label) => {
    const family = families.get(name);
    return family && Object.fromEntries(family.map((it) => [it.labels[label], it.value]));
  };
  const buckets = Object.fromEntries(OPERATIONS.map((operation) => [operation, []]));
  const bucket = ({ labels, value }) => ({
    bound: labels.le === '+Inf' ? Infinity : Number(labels.le),
    count: value,
  });
  for (const it of families.get('tako_request_seconds_bucket') ?? []) {
    buckets[it.labels.operation]?.push(bucket(it));
  }
  const calls = new Map();
  for (const it of families.get('tako_call_seconds_bucket') ?? []) {
    if (!calls.has(it.labels.node)) calls.set(it.labels.node, []);
    calls.get(it.labels.node).push(bucket(it));
  }
  return {
    at,
    run,
    uptime: one('tako_uptime_seconds'),
    counts: by('tako_request_seconds_count', 'operation') ?? {},
    failed: by('tako_requests_failed_total', 'operation') ?? {},
    buckets,
    calls,
    commits: (families.get('tako_journal_commit_seconds_bucket') ?? []).map(bucket),
    votes: by('tako_votes_total', 'from') ?? null,
    accepted: one('tako_records_accepted_total'),
    steps: one('tako_steps_total'),
    stepsFailed: one('tako_steps_failed_total'),
    storeRequests: by('tako_store_requests_total', 'kind') ?? null,
    journalBytes: one('tako_journal_bytes'),
    journalFailed: one('tako_journal_failed'),
    uncoveredRecords: one('tako_uncovered_records'),
    uncoveredBytes: one('tako_uncovered_bytes'),
    snapshotAge: one('tako_snapshot_age_seconds'),
  };
}

/** True if the process restarted between the two samples. */
export function isRestart(before, after) {
  return after.run !== before.run || after.uptime <= before.uptime;
}

/** The quantile `q` of the values counted between two histograms. */
export function quantile(q, before, after) {
  const deltas = after.map(({ bound, count }, at) => ({
    bound,
    count: count - (before[at]?.count ?? 0),
  }));
  const total = deltas.at(-1)?.count ?? 0;
  if (!(0 < total)) return null;
  const rank = q * total;
  const at = deltas.findIndex(({ count }) => rank <= count);
  const low = at === 0 ? { bound: 0, count: 0 } : deltas[at - 1];
  const high = deltas[at];
  // The last bucket has no upper bound, so the lower one is the best estimate.
  if (high.bound === Infinity) return low.bound;
  const part = (rank - low.count) / (high.count - low.count);
  return low.bound + (high.bound - low.bound) * part;
}

/** The chart point of the newest sample of one run, oldest first. */
export function point(samples) {
  const now = samples.at(-1);
  const last = samples.at(-2);
  // By the process's clock, because an answer may arrive late.
  const passed = now.uptime - last.uptime;
  const rate = (after, before) =>
    after === null || after === undefined ? null : Math.max(0, after - (before ?? 0)) / passed;
  const sum = (values) => values.reduce((all, value) => all + value, 0);
  const rates = (after, before) => after && sum(Object.keys(after).map((key) => rate(after[key], before?.[key])));
  const earlier = samples.at(-1 - Math.min(LATENCY_SAMPLES, samples.length - 1));
  const latency = (q) =>
    Object.fromEntries(
      OPERATIONS.map((operation) => [operation, quantile(q, earlier.buckets[operation], now.buckets[operation])]),
    );
  const waits = [...now.calls]
    .map(([node, after]) => ({ node, p99: quantile(0.99, earlier.calls.get(node) ?? [], after) }))
    .filter(({ p99 }) => p99 !== null);
  const votes =
    now.votes &&
    Object.fromEntries(Object.keys(now.votes).map((from) => [from, rate(now.votes[from], last.votes?.[from])]));
  const voted = votes && sum(Object.values(votes));
  const perSecond = Object.fromEntries(
    OPERATIONS.map((operation) => [operation, rate(now.counts[operation], last.counts[operation])]),
  );
  return {
    at: now.at,
    rates: { ...perSecond, failed: rates(now.failed, last.failed) },
    total: sum(Object.values(perSecond)),
    p50: latency(0.5),
    p99: latency(0.99),
    commits: quantile(0.99, earlier.commits, now.commits),
    slowest: waits.reduce((most, it) => (most && it.p99 <= most.p99 ? most : it), null),
    votes,
    memory: voted ? 1 - (votes.snapshot ?? 0) / voted : null,
    accepted: rate(now.accepted, last.accepted),
    storeRequests: rates(now.storeRequests, last.storeRequests),
    uncoveredBytes: now.uncoveredBytes,
    snapshotAge: now.snapshotAge,
  };
}
