// Uses the vector stores of Mastra and LangChain, and prints all their answers. Argument: a database URL.
import assert from "node:assert/strict";
import { LibSQLVectorStore } from "@langchain/community/vectorstores/libsql";
import { createClient } from "@libsql/client";
import { LibSQLVector } from "@mastra/libsql";

const url = process.argv[2];
const embed = (text) => [1, 2, 3, 4].map((factor) => Math.sin(factor * Number(text)));
const ids = Array.from({ length: 30 }, (_, at) => String(at + 1));
const metadata = ids.map((id) => ({ odd: id % 2 }));
const show = (answer) => console.log(JSON.stringify(answer));

const indexName = "memory";
for (const round of [1, 2]) {
  const mastra = new LibSQLVector({ id: "store", url });
  await mastra.createIndex({ indexName, dimension: 4 });
  await mastra.upsert({ indexName, vectors: ids.map(embed), metadata, ids });
  await assert.rejects(mastra.upsert({ indexName, vectors: [[1, 2]] }), /expects 4 dimensions but got 2/);
  await mastra.updateVector({ indexName, id: "3", update: { vector: embed(7.1) } });
  await mastra.deleteVector({ indexName, id: "7" });
  const query = { indexName, queryVector: embed(7), topK: 3, includeVector: true };
  assert.equal((await mastra.query(query))[0].id, "3");
  // `query` would hide an error of the index, and scan.
  show(await mastra.queryWithIndex(indexName, JSON.stringify(embed(7)), 3, undefined, true, -1));
  show(await mastra.query({ ...query, filter: { odd: 0 } }));
  show(await mastra.describeIndex({ indexName }));
  if (round === 2) await mastra.deleteIndex({ indexName });
  show(await mastra.listIndexes());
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
show(await langchain.similaritySearchWithScore("7", 5));
show(await langchain.similaritySearchWithScore("7", 5, { odd: { operator: "=", value: 0 } }));
await langchain.delete({ deleteAll: true });
assert.deepEqual(await langchain.similaritySearch("7", 1), []);
db.close();
