// Starts a cluster: four nodes in three groups, one node or none, with a coordinator and a proxy. Each is a
// process of its own, on free ports. This module owns these processes: `stop` ends them, and so
// does the end of the test process.

import { execFile, spawn } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';

const TAKO = process.env.TAKO;
const PATIENCE = 90_000;
const NODES = ['n1', 'n2', 'n3', 'n4'];
export const PARTITIONS = 32;

/** Returns free ports. All are opened before the first is closed, so no port is returned twice. */
async function freePorts(count) {
  const servers = await Promise.all(
    Array.from(
      { length: count },
      () =>
        new Promise((done, failed) => {
          const server = createServer().once('error', failed);
          server.listen(0, '127.0.0.1', () => done(server));
        }),
    ),
  );
  const ports = servers.map((server) => server.address().port);
  await Promise.all(servers.map((server) => new Promise((done) => server.close(done))));
  return ports;
}

/** Waits until `holds` returns a true value, and returns it. `what` is for the error message. */
export async function eventually(what, holds, patience = PATIENCE) {
  const until = Date.now() + patience;
  for (;;) {
    const found = await holds();
    if (found) return found;
    if (until < Date.now()) throw new Error(`timeout while waiting: ${what}`);
    await new Promise((done) => setTimeout(done, 100));
  }
}

export class Cluster {
  #children = new Set();

  tokens = {};

  /** `tokens` has the arguments of `tako token` by name, and `settings` further lines of the configuration. */
  static async start({ nodes = 4, tokens = null, settings = '' } = {}) {
    const cluster = new Cluster();
    cluster.folder = mkdtempSync(join(tmpdir(), 'tako-page-'));
    const ports = await freePorts(2 + 2 * NODES.length);
    const [coordinator, proxy] = ports;
    cluster.coordinator = `localhost:${coordinator}`;
    cluster.http = Object.fromEntries(NODES.map((id, n) => [id, `http://127.0.0.1:${ports[2 + 2 * n]}`]));
    cluster.http.p1 = `http://127.0.0.1:${proxy}`;
    const at = (n) => `n${n}: [127.0.0.1, ${ports[2 * n]}, ${ports[1 + 2 * n]}]`;
    const write = (name, deployment, buckets) =>
      writeFileSync(
        join(cluster.folder, name),
        `\
partitions: ${nodes === 4 ? PARTITIONS : 4}
active_deployment: ${deployment}
deployments:
  ${deployment}:
    hash: {buckets_per_key: ${nodes === 4 ? 2 : 1}}
    buckets: ${buckets}
coordinators:
  c1: [localhost, ${coordinator}]
snapshot: {interval: 3s}
${settings}
`,
      );
    const groups = {
      0: 'join',
      1: `{east: {${at(1)}}}`,
      4: `{east: {${at(1)}, ${at(2)}}, north: {${at(3)}}, west: {${at(4)}}}`,
    };
    write('cluster.yaml', 'local', groups[nodes]);
    write('next.yaml', 'next', `{east: {${at(1)}, ${at(3)}}, south: {${at(2)}}, west: {${at(4)}}}`);
    for (const [name, args] of Object.entries(tokens ?? {}))
      cluster.tokens[name] = await cluster.run(`tako token ${args}`);
    cluster.#spawn('cluster', [
      'cluster',
      join(cluster.folder, 'cluster.yaml'),
      '--var',
      join(cluster.folder, 'var'),
      '--proxy',
      String(proxy),
      ...(tokens
        ? ['--tokens', join(cluster.folder, 'tokens.yaml'), '--issuers', join(cluster.folder, 'issuers.yaml')]
        : []),
    ]);
    process.on('exit', () => cluster.#children.forEach((child) => child.kill('SIGTERM')));
    await eventually('the proxy is ready', () => cluster.isReady('p1'));
    return cluster;
  }

  #spawn(name, args) {
    const child = spawn(TAKO, args, { cwd: this.folder, stdio: ['pipe', 'pipe', 'pipe'] });
    child.said = '';
    child.stdout.on('data', (text) => (child.said += text));
    child.stderr.on('data', (text) => (child.said += text));
    child.ended = new Promise((done) =>
      child.on('exit', (code, signal) => {
        this.#children.delete(child);
        child.how = signal ?? code;
        done();
      }),
    );
    child.named = name;
    this.#children.add(child);
    return child;
  }

  async isReady(id) {
    const launcher = [...this.#children].find((child) => child.named === 'cluster');
    if (!launcher) throw new Error('the cluster exited');
    const answer = await fetch(`${this.http[id]}/readyz`).catch(() => null);
    return answer?.ok ?? false;
  }

  /** Puts light load on n1 until `stop`. Returns after the first reads. */
  async load() {
    this.bench = this.#spawn('bench', [
      'bench',
      '--url',
      this.http.n1,
      '--mode',
      'open',
      '--rate',
      '40/s',
      '--connections',
      '8',
      '--keys',
      '100',
      '--read-share',
      '0.7',
      '--duration',
      '10m',
      '--warmup',
      '0s',
      '--verify',
      'none',
    ]);
    await eventually('load', async () => {
      if (this.bench.how !== undefined) throw new Error(`tako bench exited: ${this.bench.said}`);
      const text = await (await fetch(`${this.http.n1}/metrics`)).text();
      return 0 < Number(/tako_request_seconds_count\{operation="read"\} (\d+)/.exec(text)?.[1]);
    });
  }

  /** Runs a command of `tako` as an operator would type it, and returns its output. */
  async run(command) {
    const options = { cwd: this.folder, env: { ...process.env, TAKO_COORDINATOR: this.coordinator } };
    return (await promisify(execFile)('bash', ['-c', command.replace(/^tako/, '"$TAKO"')], options)).stdout.trim();
  }

  /** Sends a request to the proxy, which must succeed. */
  async send(method, path, body) {
    const headers = this.tokens.root ? { authorization: `Bearer ${this.tokens.root}` } : {};
    const answer = await fetch(this.http.p1 + path, { method, headers, body });
    if (!answer.ok) throw new Error(`${path}: ${await answer.text()}`);
    return answer;
  }

  /** Writes a temporary file, and returns its path. */
  file(name, content) {
    writeFileSync(join(this.folder, name), content);
    return join(this.folder, name);
  }

  /** Kills a node at once with SIGKILL, so it cannot shut down in order. */
  kill(id) {
    const pid = Number(readFileSync(join(this.folder, 'var', 'run', `${id}.pid`), 'utf8'));
    process.kill(pid, 'SIGKILL');
  }

  /** Starts a killed node again. */
  restart(id) {
    this.#spawn(id, [
      'node',
      '--id',
      id,
      '--coordinator',
      this.coordinator,
      '--var',
      join(this.folder, 'var'),
      '--store',
      join(this.folder, 'var', 'store'),
    ]);
  }

  async stop() {
    const order = (child) => ['bench', 'cluster'].indexOf(child.named) + 1 || 3;
    for (const child of [...this.#children].sort((a, b) => order(a) - order(b))) {
      child.kill('SIGTERM');
      const killed = setTimeout(() => child.kill('SIGKILL'), 60_000);
      await child.ended;
      clearTimeout(killed);
    }
    rmSync(this.folder, { recursive: true, force: true });
  }
}
