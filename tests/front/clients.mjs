// Clients that work through one entrance of a load balancer until they are killed. None repeats a write or a read.
//
//   node clients.mjs NAME HOST:PORT        with the variables TOKEN, NODE_PATH and NODE_EXTRA_CA_CERTS
//
// Each outcome is a line of JSON. After SIGUSR2, the writers end and the feeds go on.
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const { createClient } = createRequire(import.meta.url)("@libsql/client/web");
const [entrance, address] = process.argv.slice(2);
const authToken = process.env.TOKEN;
const PAUSE_MS = 150;

let writes = true;
process.on("SIGUSR2", () => (writes = false));

function note(kind, facts) {
    console.log(JSON.stringify({ client: `${entrance}-${kind}`, ...facts }));
}

function describe(error) {
    return `${error.code ?? ""} ${error.message} ${error.cause?.message ?? ""}`.trim();
}

async function ask(path, { headers, ...more } = {}) {
    const authorization = `Bearer ${authToken}`;
    const answer = await fetch(`https://${address}${path}`, { headers: { authorization, ...headers }, ...more });
    if (!answer.ok) throw new Error(`${answer.status} ${await answer.text()}`);
    return answer;
}

// Calls `work` with rising numbers. It says how far it has come, in `progress.stage`.
async function repeat(kind, work) {
    for (let number = 1; writes; number++) {
        const progress = { stage: "first" };
        try {
            await work(number, progress);
            note(kind, { number });
        } catch (error) {
            note(kind, { number, error: describe(error), ...progress });
        }
        await sleep(PAUSE_MS);
    }
    note(kind, { ended: true });
}

// Each transaction stores its number twice.
async function transactions(scheme) {
    const db = createClient({ url: `${scheme}://${address}/db/${entrance}-${scheme}/`, authToken });
    await db.execute("CREATE TABLE t (number)");
    await repeat(scheme, async (number, progress) => {
        const transaction = await db.transaction("write");
        try {
            for (const next of ["second", "commit"]) {
                await transaction.execute(`INSERT INTO t VALUES (${number})`);
                progress.stage = next;
                await sleep(PAUSE_MS);
            }
            await transaction.commit();
        } finally {
            transaction.close();
        }
    });
}

async function value(number) {
    const path = `/values/${entrance}/${number}`;
    await (await ask(path, { method: "PUT", body: `${number}` })).text();
    const found = await (await ask(path)).text();
    if (found !== `${number}`) throw new Error(`read ${found}`);
}

const feed = `/changes/?prefix=${entrance}/`;

async function polls(cursor) {
    for (;;) {
        try {
            const page = await (await ask(`${feed}&cursor=${cursor}&wait=30s`)).json();
            for (const { key } of page.changes) note("polls", { key });
            cursor = page.cursor;
        } catch (error) {
            note("polls", { error: describe(error) });
            await sleep(PAUSE_MS);
        }
    }
}

// Like a browser, it connects again with the last id when a stream has ended in order.
async function events(cursor) {
    for (;;) {
        try {
            const answer = await ask(`${feed}&format=sse`, { headers: { "last-event-id": cursor } });
            note("events", { connected: true });
            let rest = "";
            for await (const text of answer.body.pipeThrough(new TextDecoderStream())) {
                const lines = (rest + text).split("\n");
                rest = lines.pop();
                for (const line of lines) {
                    if (line === "event: failure") throw new Error(text);
                    if (line.startsWith("id: ")) cursor = line.slice(4);
                    if (line.startsWith("data: {")) note("events", { key: JSON.parse(line.slice(6)).key });
                }
            }
        } catch (error) {
            note("events", { error: describe(error) });
            await sleep(PAUSE_MS);
        }
    }
}

const { cursor } = await (await ask(feed)).json();
await Promise.all([transactions("https"), transactions("wss"), repeat("values", value), polls(cursor), events(cursor)]);
