// The numbers at the top of the page, such as "9 pods: 8 ready, 1 failing." This module does no I/O.

import { HEALTH } from "./status.js";

/** Return the headline's sentences. Each is a list of phrases {text, health, node}, of which only `text` is required. */
export function headline({ nodes, pods }, containers, arePodsHidden = false) {
  const sentences = [tally("pod", pods.map(({ state }) => state.health)), tally("container", containers.map(({ verdict }) => verdict.health))].filter(Boolean);
  if (arePodsHidden) sentences.unshift([{ text: "You do not have permission to list these pods." }]);
  if (!sentences.length) sentences.push([{ text: nodes.length ? `${amount(nodes.length, "node")}, and no pods yet.` : "No nodes and no pods yet." }]);
  const unready = nodes.filter((node) => !node.ready);
  if (unready.length) {
    const text = `${unready.length} of ${amount(nodes.length, "node")} ${unready.length === 1 ? "is" : "are"} not ready.`;
    sentences.push([{ text, health: "unreachable", node: unready[0] }]);
  }
  return sentences;
}

const amount = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

/** Return a sentence with a total and the count of every state, so that the numbers add up. It is null for a total of 0. */
function tally(noun, healths) {
  if (!healths.length) return null;
  const total = amount(healths.length, noun);
  const present = [...new Set(["ready", ...Object.keys(HEALTH)])].filter((health) => healths.includes(health));
  if (present.length === 1) {
    const [health] = present;
    return [{ text: `${total} ${HEALTH[health][healths.length === 1 ? "one" : "many"]}.`, health }];
  }
  const phrase = (health) => {
    const number = healths.filter((other) => other === health).length;
    return { text: `${number} ${health}${health === present.at(-1) ? "." : ","}`, health };
  };
  return [{ text: `${total}:` }, ...present.map(phrase)];
}
