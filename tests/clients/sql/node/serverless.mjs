// Checks @tursodatabase/serverless, which uses cursors. Argument: a database URL.
import assert from "node:assert/strict";
import { createClient } from "@tursodatabase/serverless/compat";

const db = createClient({ url: process.argv[2] });
await db.execute("CREATE TABLE items (name TEXT UNIQUE)");
await db.execute({ sql: "INSERT INTO items VALUES (?)", args: ["a"] });
await assert.rejects(db.execute("INSERT INTO items VALUES ('a')"), /UNIQUE constraint failed/);
assert.equal((await db.execute("SELECT name FROM items")).rows[0].name, "a");
console.log("ok");
