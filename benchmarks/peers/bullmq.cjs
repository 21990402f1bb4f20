// Measure BullMQ on PostgreSQL and print JSON. Usage: node bullmq.cjs URL JOBS SLOTS BATCH_SIZE PAYLOAD
const { Queue, Worker, createPostgresBackend, setDefaultBackendFactory } = require("bullmq");
const { Client } = require("pg");

const [connectionString, jobs, slots, batchSize, text] = process.argv.slice(2);
const connection = { connectionString, migrate: true };
const rateSince = (began, count) => (count * 1000) / (performance.now() - began);

async function main() {
  setDefaultBackendFactory(createPostgresBackend);
  const name = "bench";
  const queue = new Queue(name, { connection });
  await queue.waitUntilReady();

  let began = performance.now();
  for (let sent = 0; sent < jobs; sent += Number(batchSize)) {
    const length = Math.min(batchSize, jobs - sent);
    await queue.addBulk(Array.from({ length }, () => ({ name: "noop", data: { text } })));
  }
  const batch = rateSince(began, jobs);

  const database = new Client({ connectionString });
  await database.connect();
  await database.query("ANALYZE");
  await database.end();

  let firstStart;
  let completed = 0;
  const noop = async () => void (firstStart ??= performance.now());
  const worker = new Worker(name, noop, { connection, concurrency: Number(slots) });
  await new Promise((resolve) => worker.on("completed", () => ++completed >= jobs && resolve()));
  const drain = rateSince(firstStart, jobs);
  await worker.close();

  began = performance.now();
  for (let sent = 0; sent < jobs; sent++) await queue.add("noop", { text });
  console.log(JSON.stringify({ batch, drain, submit: rateSince(began, jobs) }));
  await queue.obliterate({ force: true });
  await queue.close();
}

main();
