// Parses shell commands, and completes them so that they act on what the UI shows in any terminal. This module does no I/O.

/** The commands that select a cluster only by its state directory, as in ctl/client/target_flags.py. */
const HOST_VERBS = "backup clusters compose container cri demo doctor down enter env envtest image join lab leave metrics recover status store trust up upgrade".split(" ");
const QUOTED = /'[^']*'|"[^"]*"/g;
const INVOCATION = new RegExp(String.raw`${QUOTED.source}|(?:^|^eval "\$\(|[|&] |\$\()ctl(?= ([\w-]+))`, "g");

export const shellWord = (text) => (/^[\w./:=@,+-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** Add the flags that select the cluster to each `ctl` in a line of shell commands. If the line names no namespace, also add `namespace`. */
export function withFlags(text, { flags, hostFlags }, namespace = "") {
  const needsNamespace = namespace && !/ -[nA]\b/.test(text.replace(QUOTED, ""));
  const flagsFor = (verb) => (HOST_VERBS.includes(verb) ? [hostFlags] : [flags, needsNamespace && `-n ${namespace}`]);
  return text.replace(INVOCATION, (match, verb) => [match, ...(verb ? flagsFor(verb) : [])].filter(Boolean).join(" "));
}

/** Split a command into words as a shell does, without expanding anything. It is null if a quote is not closed. */
export function splitWords(text) {
  const part = /'([^']*)'|"((?:\\.|[^"\\])*)"|\\(.)|([^\s'"\\])/g;
  const word = new RegExp(`(?:${part.source})+`, "g");
  if (text.replace(word, "").trim()) return null;
  const unquote = (_, single, double, escaped, plain) => single ?? double?.replace(/\\(["\\$`])/g, "$1") ?? escaped ?? plain;
  return (text.match(word) ?? []).map((quoted) => quoted.replace(part, unquote));
}
