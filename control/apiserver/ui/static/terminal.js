// A shell in a container: Kubernetes' exec over a WebSocket, drawn by screen.js.

import { splitWords } from "./commands.js";
import { el, isScrolledToEnd, setText } from "./dom.js";
import { keyCode } from "./keys.js";
import { containerSelector } from "./log.js";
import { Screen } from "./screen.js";
import { connect, hasSockets } from "./session.js";

const [STDIN, , , STATUS, RESIZE] = [0, 1, 2, 3, 4]; // the first byte of each message
const PROTOCOL = "v5.channel.k8s.io";

export class Terminal {
  #socket = null;
  #drawing = 0;

  /** `pathOf()` returns the path of the exec endpoint. `pod` is omitted for a Docker container. */
  constructor(root, pathOf, pod) {
    this.pathOf = pathOf;
    this.container = pod ? containerSelector(pod, () => this.#start()) : { value: () => "" };
    this.command = el("input", { id: "command", value: "sh", size: "18", autocomplete: "off", spellcheck: "false" });
    const form = el(
      "form",
      { class: "tools" },
      this.container.root,
      el("label", {}, "Command ", this.command),
      el("button", {}, "Run again"),
      el("span", { class: "remark" }, "Ctrl+Shift+E leaves the terminal"),
    );
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      this.#start();
    });
    this.rows = el("div", { class: "rows", "aria-hidden": "true" });
    // Keys, pastes and input methods go to a text field, which screen readers know.
    this.keys = el("textarea", { "aria-label": "Terminal", autocapitalize: "off", autocomplete: "off", spellcheck: "false" });
    this.spoken = el("p", { class: "screen-reader-only", "aria-live": "polite" });
    this.box = el("div", { class: "terminal", onclick: () => getSelection().isCollapsed && this.keys.focus({ preventScroll: true }) }, this.rows, this.keys);
    this.state = el("p", { class: "remark", role: "status" });
    root.replaceChildren(form, this.box, this.state, this.spoken);
    this.keys.addEventListener("keydown", (event) => this.#press(event));
    this.keys.addEventListener("input", () => this.#typed());
    this.keys.addEventListener("paste", (event) => this.#paste(event));
    this.observer = new ResizeObserver(() => this.#fit());
    this.observer.observe(this.box);
    if (hasSockets()) this.#start();
    else setText(this.state, "This browser does not support WebSockets, which the terminal needs.");
  }

  close() {
    this.observer.disconnect();
    this.#socket?.close();
    this.#socket = null;
    cancelAnimationFrame(this.#drawing);
  }

  #start() {
    const words = splitWords(this.command.value);
    if (!words?.length) return setText(this.state, words ? "Enter a command." : "The command has a quote that is not closed.");
    this.#socket?.close();
    // `hangup` makes the node end the program when the connection closes.
    const query = new URLSearchParams({ container: this.container.value(), stdin: true, stdout: true, tty: true, hangup: true });
    for (const word of words) query.append("command", word);
    this.screen = new Screen(80, 24, (response) => this.#send(response));
    const socket = connect(`${this.pathOf()}?${query}`, PROTOCOL);
    this.#socket = socket;
    socket.binaryType = "arraybuffer";
    setText(this.state, "Connecting …");
    const decoder = new TextDecoder();
    let exitMessage = "";
    socket.onopen = () => {
      setText(this.state, "");
      this.size = "";
      this.#fit();
      this.keys.focus({ preventScroll: true });
    };
    socket.onmessage = ({ data }) => {
      const bytes = new Uint8Array(typeof data === "string" ? new TextEncoder().encode(data) : data);
      if (bytes[0] === STATUS) exitMessage = describeExit(new TextDecoder().decode(bytes.subarray(1)));
      else this.#show(decoder.decode(bytes.subarray(1), { stream: true }));
    };
    socket.onclose = () => {
      if (this.#socket !== socket) return;
      setText(this.state, exitMessage || "The connection was closed. Check that you are signed in, that the container is running, and that you have permission to exec into it.");
    };
  }

  #show(text) {
    this.screen.write(text);
    this.#drawing ||= requestAnimationFrame(() => {
      this.#drawing = 0;
      const isAtEnd = isScrolledToEnd(this.box, 8);
      this.screen.draw(this.rows);
      if (isAtEnd) this.#scrollToEnd();
      setText(this.spoken, this.screen.lastLines(3));
    });
  }

  #press(event) {
    if (event.ctrlKey && event.shiftKey && event.code === "KeyE") {
      event.preventDefault();
      return this.command.focus();
    }
    const code = event.isComposing ? null : keyCode(event, this.screen.modes);
    if (code === null) return;
    event.preventDefault();
    this.#type(code);
  }

  /** Input without a key event: input methods, and the keyboards of phones. */
  #typed() {
    this.#type(this.keys.value.replaceAll("\n", "\r"));
    this.keys.value = "";
  }

  #paste(event) {
    event.preventDefault();
    const text = event.clipboardData.getData("text").replace(/\r?\n/g, "\r").replaceAll("\x1b", "");
    this.#type(this.screen.modes.paste ? `\x1b[200~${text}\x1b[201~` : text);
  }

  /** Send the user's input, and leave the scrollback to show its effect. */
  #type(text) {
    this.#scrollToEnd();
    this.#send(text);
  }

  #scrollToEnd() {
    this.box.scrollTop = this.box.scrollHeight;
  }

  #send(text, channel = STDIN) {
    if (text && this.#socket?.readyState === 1) this.#socket.send(new TextEncoder().encode(String.fromCharCode(channel) + text));
  }

  /** Send the terminal size to the program. */
  #fit() {
    const probe = el("span", { class: "row" }, "m".repeat(10));
    this.rows.append(probe);
    const { width, height } = probe.getBoundingClientRect();
    probe.remove();
    if (!width || !this.screen) return;
    const style = getComputedStyle(this.box);
    const columns = Math.max(20, Math.floor((this.box.clientWidth - 2 * parseFloat(style.paddingLeft)) / (width / 10)));
    const lines = Math.max(5, Math.floor((this.box.clientHeight - 2 * parseFloat(style.paddingTop)) / height));
    if (this.size === `${columns}x${lines}`) return;
    this.size = `${columns}x${lines}`;
    this.screen.resize(columns, lines);
    this.screen.draw(this.rows);
    this.#scrollToEnd();
    this.#send(JSON.stringify({ Width: columns, Height: lines }), RESIZE);
  }
}

/** Describe how a command exited, from the Status that closes the stream. */
function describeExit(text) {
  const status = JSON.parse(text);
  if (status.status === "Success") return "The command has exited.";
  const code = status.details?.causes?.find((cause) => cause.reason === "ExitCode")?.message;
  if (code === "127") return "The command was not found in the container. Try another one.";
  return code ? `The command has exited with code ${code}.` : status.message;
}
