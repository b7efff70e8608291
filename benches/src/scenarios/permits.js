// The workload of permits.rs with redis-semaphore: `permits.js URL PERMITS TASKS BODY_MS TIME_MS`.

const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const { Semaphore } = require("redis-semaphore");

const redis = new Redis(process.argv[2]);
const [permits, tasks, body, time] = process.argv.slice(3).map(Number);
const options = { lockTimeout: 30_000, acquireTimeout: Infinity };

async function takeTurns(started) {
  const now = () => (performance.now() - started) / 1000;
  const turns = [];
  while (now() < time / 1000) {
    const semaphore = new Semaphore(redis, "export", permits, options);
    const called = now();
    await semaphore.acquire();
    const began = now();
    await sleep(body);
    turns.push({ called, began, ended: now() });
    await semaphore.release();
  }
  return turns;
}

async function main() {
  await redis.ping();
  const started = performance.now();
  const turns = await Promise.all(Array.from({ length: tasks }, () => takeTurns(started)));
  console.log(JSON.stringify(turns));
  redis.disconnect();
}

main();
