// Sends a signal to Istio's agent in each of the containers with these IDs, and prints how many it has found on this node.
// An agent is its container's first process, which only a signal from outside can stop.
const { readdirSync, readFileSync } = require("node:fs");

const [signal, ...containers] = process.argv.slice(2);

function isAgent(pid) {
  try {
    const groups = readFileSync(`/proc/${pid}/cgroup`, "utf8");
    return containers.some((id) => groups.includes(id)) && readFileSync(`/proc/${pid}/comm`, "utf8") === "pilot-agent\n";
  } catch {
    // It is no process, or has just ended.
    return false;
  }
}

const agents = readdirSync("/proc").filter(isAgent);
agents.forEach((pid) => process.kill(Number(pid), signal));
process.stdout.write(`${agents.length}\n`);
