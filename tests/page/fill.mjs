// Fills a cluster for measure.mjs: node fill.mjs URL
//
// It writes a million keys, half of them in one folder and half in 500, and 100,000 databases. One has a million rows.

const [url] = process.argv.slice(2);
const digits = (number, length = 6) => String(number).padStart(length, '0');

/** Each request can be repeated, so one that meets a busy cluster is. */
async function post(path, body) {
  for (let attempt = 1; ; attempt += 1) {
    const answer = await fetch(new URL(path, url), { method: 'POST', body });
    const text = await answer.text();
    if (answer.ok && !text.includes('"error"')) return;
    if (attempt === 5) throw new Error(`${path}: ${text.slice(0, 300)}`);
  }
}

async function repeat(count, atOnce, act) {
  let next = 0;
  const work = async () => {
    while (next < count) await act(next++);
  };
  await Promise.all(Array.from({ length: atOnce }, work));
}

await repeat(1000, 4, (batch) => {
  const key = (n) => (batch < 500 ? `flat/${digits(batch * 1000 + n)}` : `users/${batch}/${digits(n, 3)}`);
  const put = (_, n) => JSON.stringify({ op: 'put', key: key(n), value: `{"n":${n}}` });
  return post('/batch', Array.from({ length: 1000 }, put).join('\n'));
});
console.log('1,000,000 keys');
await repeat(99_999, 48, (n) => post(`/sql/customer-${digits(n)}`, `CREATE TABLE IF NOT EXISTS t AS SELECT ${n} AS n`));
await post(
  '/sql/big',
  `CREATE TABLE IF NOT EXISTS t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000000)
   SELECT i, hex(randomblob(6)) AS code FROM n`,
);
console.log('100,000 databases');
