// Uses the vector stores of Mastra and LangChain, and checks their answers. Argument: a database URL.
// libSQL cannot be the judge: its search begins at a random row, and sometimes misses the nearest one.
import assert from "node:assert/strict";
import { LibSQLVectorStore } from "@langchain/community/vectorstores/libsql";
import { createClient } from "@libsql/client";
import { LibSQLVector } from "@mastra/libsql";

const url = process.argv[2];
const embed = (text) => [1, 2, 3, 4].map((factor) => Math.sin(factor * Number(text)));
const ids = Array.from({ length: 30 }, (_, at) => String(at + 1));
const metadata = ids.map((id) => ({ odd: id % 2 }));

const cosine = (a, b) => a.reduce((sum, it, at) => sum + it * b[at], 0) / Math.hypot(...a) / Math.hypot(...b);
const isEven = ([id]) => id % 2 === 0;
/** The ids but the deleted 7, each with its similarity to 7, the most similar first. */
const ranked = (vectorOf) =>
  ids.filter((id) => id !== "7").map((id) => [id, cosine(vectorOf(id), embed(7))]).sort((a, b) => b[1] - a[1]);
function expectRanking(found, expected) {
  assert.deepEqual(found.map(([id]) => id), expected.map(([id]) => id));
  found.forEach(([id, score], at) => assert(Math.abs(score - expected[at][1]) < 1e-5, `${id} has ${score}`));
}

const indexName = "memory";
for (const round of [1, 2]) {
  const mastra = new LibSQLVector({ id: "store", url });
  await mastra.createIndex({ indexName, dimension: 4 });
  await mastra.upsert({ indexName, vectors: ids.map(embed), metadata, ids });
  await assert.rejects(mastra.upsert({ indexName, vectors: [[1, 2]] }), /expects 4 dimensions but got 2/);
  await mastra.updateVector({ indexName, id: "3", update: { vector: embed(7.1) } });
  await mastra.deleteVector({ indexName, id: "7" });
  const query = { indexName, queryVector: embed(7), topK: 3, includeVector: true };
  const all = ranked((id) => embed(id === "3" ? 7.1 : id));
  const scores = (rows) => rows.map((row) => [row.id, row.score]);
  expectRanking(scores(await mastra.query(query)), all.slice(0, 3));
  // `query` would hide an error of the index, and scan.
  const indexed = await mastra.queryWithIndex(indexName, JSON.stringify(embed(7)), 3, undefined, true, -1);
  expectRanking(scores(indexed), all.slice(0, 3));
  assert.deepEqual(indexed[0].metadata, { odd: 1 });
  embed(7.1).forEach((number, at) => assert(Math.abs(number - indexed[0].vector[at]) < 1e-5));
  expectRanking(scores(await mastra.query({ ...query, filter: { odd: 0 } })), all.filter(isEven).slice(0, 3));
  assert.deepEqual(await mastra.describeIndex({ indexName }), { dimension: 4, count: 29, metric: "cosine" });
  if (round === 2) await mastra.deleteIndex({ indexName });
  assert.deepEqual(await mastra.listIndexes(), round === 2 ? [] : [indexName]);
  await mastra.close();
}

const db = createClient({ url });
await db.executeMultiple(`
  CREATE TABLE vectors (id INTEGER PRIMARY KEY AUTOINCREMENT, content TEXT, metadata TEXT, embedding F32_BLOB(4));
  CREATE INDEX idx_vectors_embedding ON vectors (libsql_vector_idx(embedding))`);
const embeddings = { embedQuery: embed, embedDocuments: (texts) => texts.map(embed) };
const langchain = await LibSQLVectorStore.fromTexts(ids, metadata, embeddings, { db });
assert.equal((await langchain.similaritySearch("7", 1))[0].pageContent, "7");
await langchain.delete({ ids: ["7"] });
const search = async (filter) =>
  (await langchain.similaritySearchWithScore("7", 5, filter)).map(([row, distance]) => [row.pageContent, 1 - distance]);
expectRanking(await search(), ranked(embed).slice(0, 5));
expectRanking(await search({ odd: { operator: "=", value: 0 } }), ranked(embed).slice(0, 5).filter(isEven));
await langchain.delete({ deleteAll: true });
assert.deepEqual(await langchain.similaritySearch("7", 1), []);
db.close();
console.log("ok");
