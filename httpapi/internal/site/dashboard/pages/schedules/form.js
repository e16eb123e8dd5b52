// The form for a new schedule, and for changes to one.

import { get, post } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { sentence } from "../../lib/format.js";
import { parse, print } from "../../lib/json.js";
import { dialog, dialogButtons, errorNotice, field } from "../../lib/ui.js";

const examples = [["*/15 * * * *", "every 15 minutes"], ["0 3 * * *", "every night at 3:00"],
  ["0 9 * * 1-5", "on weekdays at 9:00"], ["@every 10s", "every 10 seconds"]];
const overlaps = [["allow", "Start another one"], ["forbid", "Skip this firing"], ["replace", "Cancel it, and start another one"]];
const misses = [["one", "Run once when it is up again"], ["skip", "Do not run"], ["all", "Run once for each missed time"]];

// edit asks for the fields of a schedule, and saves it. s is null for a new one, whose name must not be one of
// taken.
export async function edit(page, s, taken = []) {
  const types = Object.keys(await get("tasks", {}, { signal: page.signal }).catch(() => ({})));
  let problems = {}; // messages by name of the field; those about no field have the name ""
  const saved = await dialog(s ? "Edit " + s.name : "Add a schedule", (close, update) => {
    const save = async (event) => {
      event.preventDefault();
      const form = event.target;
      try {
        const schedule = read(form.elements, s);
        if (taken.includes(schedule.name)) throw new FieldError("name", "There is already a schedule with this name.");
        await post("schedules", {}, schedule, { exact: true });
        return close(schedule.name);
      } catch (err) {
        problems = problemsByField(err, form.elements);
      }
      update();
      form.querySelector("[aria-invalid]")?.focus();
    };
    const input = (label, name, props, hint) => field(label, h(props.rows ? "textarea" : "input", {
      name, required: true, autocomplete: "off", autocapitalize: "none", spellcheck: "false", ...props,
    }), hint, problems[name]);
    const select = (label, name, value, options) => field(label, h("select", { name, value },
      options.map(([option, text]) => h("option", { key: option, value: option }, text))), null, problems[name]);
    return h("form", { class: "form", onsubmit: save },
      problems[""] && errorNotice({ message: problems[""] }),
      !s && input("Name", "name", { placeholder: "cleanup" }),
      s?.workflow ? input("Workflow", "workflow", { rows: 8, value: print(s.workflow, "  ") }, "As for POST /workflows") : [
        input("Task type", "type", { list: "schedule-types", value: s?.task.type }),
        h("datalist", { id: "schedule-types" }, types.map((type) => h("option", { key: type, value: type }))),
        input("Arguments", "args", { rows: 2, value: print(s?.task.args || {}, "  ") }, "A JSON object"),
      ],
      input("When", "cron", { list: "crons", value: s?.cron || s?.at, placeholder: "0 3 * * *" },
        "Minute, hour, day of the month, month and day of the week, as in cron. Or an interval, such as @every 10m, " +
        "or a single time, such as 2030-01-31T15:00:00Z."),
      h("datalist", { id: "crons" }, examples.map(([value, label]) => h("option", { key: value, value }, label))),
      input("Time zone", "timezone", { value: s?.timezone || Intl.DateTimeFormat().resolvedOptions().timeZone }),
      select("If the last firing has not finished", "overlap", s?.overlap || "allow", overlaps),
      select("If the cluster was down", "missed", s?.missed || "one", misses),
      dialogButtons(close, "Go back", h("button", { class: "primary" }, s ? "Save" : "Add")));
  });
  if (saved) location.hash = "schedules/" + encodeURIComponent(saved);
  if (saved && !page.signal.aborted) await page.refresh("default");
}

// FieldError says what is wrong with a field, before anything is sent.
class FieldError extends Error {
  constructor(field, message) {
    super(message);
    this.errors = [{ param: field, code: "option", message }];
  }
}

// read returns the body of POST /schedules. What the form does not show stays as it is.
function read(fields, s) {
  const text = (name) => fields[name].value.trim();
  const time = text("cron");
  return {
    name: s?.name || text("name"),
    [/^\d{4}-/.test(time) ? "at" : "cron"]: time,
    timezone: text("timezone"), overlap: text("overlap"), missed: text("missed"),
    ...(s?.workflow ? { workflow: readJSON(fields, "workflow") }
      : { task: { ...s?.task, type: text("type"), args: readJSON(fields, "args") } }),
  };
}

function readJSON(fields, name) {
  try {
    return parse(fields[name].value.trim() || "{}");
  } catch (err) {
    throw new FieldError(name, "This is not valid JSON: " + err.message);
  }
}

// problemsByField puts the messages of an error to the fields that they are about. Those about arguments name an
// argument, and could otherwise be mistaken for one of this form's fields.
function problemsByField({ code, message, errors }, fields) {
  const problems = {};
  for (const e of errors || [{ code, message }]) {
    const name = fields.workflow && e.step !== undefined ? "workflow"
      : e.code === "unknown_type" ? "type"
      : e.code !== "option" ? (e.param ? "args" : "")
      : e.param === "at" ? "cron" : e.param;
    const known = name in fields ? name : "";
    const text = sentence(e.message.trim().replace(`${e.param}: `, ""));
    problems[known] = [problems[known], text].filter(Boolean).join(" ");
  }
  return problems;
}
