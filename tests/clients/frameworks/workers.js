// Lets several workers race for the same names.
const WORKERS = 4;
const NAMES = ["a", "b", "c", "d", "e"];

async function race(work) {
  const results = [];
  const worker = async () => {
    for (const name of NAMES) results.push(await work(name));
  };
  await Promise.all(Array.from({ length: WORKERS }, worker));
  return results;
}

module.exports = { WORKERS, NAMES, race };
