// Uses the client that is generated from a node with the pack kinds. It must need no casts.
import createClient from "openapi-fetch";
import type { paths } from "./api.js";

declare const process: { env: { PYTASKS_ADDR: string; TOKEN: string } };

const api = createClient<paths>({
  baseUrl: process.env.PYTASKS_ADDR,
  headers: { Authorization: `Bearer ${process.env.TOKEN}` },
});
const waiting = { query: { wait: "60s" } };

function check<T>(what: string, got: T, want: NoInfer<T>): void {
  const [a, b] = [JSON.stringify(got), JSON.stringify(want)];
  if (a !== b) throw new Error(`${what}: got ${a}, want ${b}`);
}

function fail(answer: unknown): never {
  throw new Error(`unexpected answer: ${JSON.stringify(answer)}`);
}

async function typedResult() {
  const { data, error } = await api.POST("/run/kinds.main.bill", {
    params: waiting,
    body: { lines: [{ price: 2, count: 3 }, { price: 1 }], notes: { door: 7 }, speed: "fast" },
  });
  if (data?.status !== "SUCCESS") fail(data ?? error);
  check<number>("total", data.result.total, 7);
  check("a dict with types", data.result.by_speed, { fast: 7 });
  check("a dict without types", data.result.notes, { door: 7 });
  check<string | null>("a field with a default", data.result.coupon, null);
  check("the options of the task type", [data.priority, data.cpu], [9, 2]);
}

async function failure() {
  const { data, error } = await api.POST("/run/kinds.main.refuse", { params: waiting, body: { why: "closed" } });
  if (data?.status !== "FAILURE") fail(data ?? error);
  check("the error", data.error?.message, "closed");
  const unknown = await api.GET("/task/{id}", { params: { path: { id: "none" } } });
  check("the code", unknown.error?.code, "not_found");
}

// A cached task has succeeded at once, so even the answer without ?wait= must have the result.
async function cached() {
  await api.POST("/run/kinds.main.square", { params: waiting, body: { x: 4 } });
  const { data, error } = await api.POST("/run/kinds.main.square", { body: { x: 4 } });
  if (data?.status !== "SUCCESS") fail(data ?? error);
  check<number>("the cached result", data.result, 16);
}

// The guide advises this for long tasks.
async function repeated() {
  const call = (wait: string) => api.POST("/run/kinds.main.token", { params: { query: { id: "once", wait } }, body: {} });
  await call("0");
  const [first, second] = [await call("60s"), await call("60s")];
  if (first.data?.status !== "SUCCESS" || second.data?.status !== "SUCCESS") fail([first, second]);
  check<string>("the result of a repeated call", second.data.result, first.data.result);
}

async function routesForAllTypes() {
  const args = { lines: [], notes: {} };
  const queued = await api.POST("/task", { body: { type: "kinds.main.bill", args, retry: { max_attempts: 2 } } });
  const path = { id: queued.data?.id ?? fail(queued.error) };
  const { data } = await api.GET("/task/{id}", { params: { path, ...waiting } });
  check("status and options", [data?.status, data?.priority, data?.cpu], ["SUCCESS", 9, 2]);
  check("an argument", data?.args?.lines, []);
  const sum = await api.POST("/run/{type}", { params: { path: { type: "test.main.add" }, ...waiting }, body: { x: 1, y: 2 } });
  check("a result without a type", sum.data?.result, 3);
  const flow = await api.POST("/workflows", {
    params: waiting,
    body: { steps: [{ name: "a", type: "kinds.main.square", args: { x: 3 } }] },
  });
  check("a workflow", flow.data?.status, "SUCCESS");
}

// This is only compiled.
export async function mistakes() {
  // @ts-expect-error: x is a number
  await api.POST("/run/kinds.main.square", { body: { x: "4" } });
  // @ts-expect-error: x is required
  await api.POST("/run/kinds.main.square", { body: {} });
  // @ts-expect-error: there is no such speed
  await api.POST("/run/kinds.main.bill", { body: { lines: [], notes: {}, speed: "warp" } });
  // @ts-expect-error: a line needs a price
  await api.POST("/run/kinds.main.bill", { body: { lines: [{ count: 1 }], notes: {} } });
  // @ts-expect-error: there is no such task type
  await api.POST("/run/kinds.main.cube", { body: { x: 4 } });
  // @ts-expect-error: the priority is a number
  await api.POST("/task", { body: { type: "kinds.main.square", args: {}, priority: "high" } });

  const { data } = await api.POST("/run/kinds.main.bill", { body: { lines: [], notes: {} } });
  // @ts-expect-error: the task may not have succeeded
  check<number>("total", data?.result.total, 0);
  if (data?.status === "SUCCESS") {
    // @ts-expect-error: the total is a number
    check<string>("total", data.result.total, "");
    // @ts-expect-error: a bill has no such field
    console.log(data.result.tax);
  }
}

for (const part of [typedResult, failure, cached, repeated, routesForAllTypes]) await part();
console.log("all calls are right");
