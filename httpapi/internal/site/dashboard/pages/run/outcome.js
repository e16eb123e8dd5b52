// Follows a task that was just submitted, and shows its progress, what it prints and its result.

import { get, post, sleep, Unreachable } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { duration, sentence } from "../../lib/format.js";
import { actionButton, badge, card, errorNotice, isFinished, withCode } from "../../lib/ui.js";
import { copyValue, filesOf } from "../../lib/value.js";
import { log } from "../task/output.js";
import { failure } from "../task/traceback.js";

export class Outcome {
  #task;
  #result; // for <json-value>
  #advice; // what to do if the task waits
  #problem; // why the task cannot be followed

  // changed is called when there is something new to show. signal ends all requests.
  constructor(task, { changed, signal }) {
    Object.assign(this, { changed, signal });
    this.#show(task);
    this.#follow();
  }

  #show(task) {
    this.#task = task;
    if (task.status === "SUCCESS") this.#result = { value: task.result, fileAt: filesOf(task.id) };
  }

  async #follow() {
    while (!isFinished(this.#task)) {
      try {
        this.#show(await get("task/" + this.#task.id, { wait: "1s", omit_args: 1 }, { signal: this.signal, exact: true }));
        this.#advice = await this.#findAdvice();
        this.#problem = undefined;
      } catch (err) {
        if (this.signal.aborted) return;
        this.#problem = err;
      }
      this.changed();
      if (this.#problem && !(this.#problem instanceof Unreachable) && this.#problem.status < 500) return;
      await sleep(this.#problem ? 1000 : 200);
    }
  }

  async #findAdvice() {
    const { id, status } = this.#task;
    return status === "PENDING" ? (await get(`task/${id}/explain`, {}, { signal: this.signal })).advice : undefined;
  }

  describe() {
    const t = this.#task;
    const ran = t.started_at && t.finished_at && (Date.parse(t.finished_at) - Date.parse(t.started_at)) / 1000;
    const hasResult = t.status === "SUCCESS" && t.result !== null;
    const actions = [hasResult && copyValue(t.result), h("a", { href: "#task/" + t.id }, "Open task")];
    return [
      card("Result", { class: "result", actions },
        h("p", { role: "status" }, badge(t.status), " ", h("span", { class: "muted" },
          t.node && "on " + t.node, ran !== undefined && " in " + duration(ran), t.attempt > 1 && `, attempt ${t.attempt}`)),
        t.pending_reason && h("p", {}, withCode(sentence(t.pending_reason))),
        this.#advice && h("p", {}, withCode(this.#advice)),
        t.progress && [
          h("progress", { value: t.progress.fraction, "aria-label": "Progress" }),
          h("p", { class: "muted" }, t.progress.text),
        ],
        this.#problem && errorNotice(this.#problem),
        hasResult && h("json-value", { data: this.#result }),
        t.status === "SUCCESS" && !hasResult && h("p", { class: "muted" }, "This task returned nothing."),
        !isFinished(t) && h("div", {}, actionButton("Cancel the task", {}, () => post(`task/${t.id}/cancel`)))),
      t.error && failure(t.error),
      t.attempt > 0 && log(this, t.id, { hideEmpty: true }),
    ];
  }
}
