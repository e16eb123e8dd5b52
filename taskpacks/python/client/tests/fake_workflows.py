"""The workflows of the fake node. It runs their steps at once."""

DONE = ("SUCCESS", "FAILURE", "SKIPPED")


class Workflows:
    def __init__(self, node):
        self.node = node
        self.sent = []  # the bodies of POST /workflows
        self.refuse = []  # the next answers to POST /workflows: lists of errors
        self.by_id = {}

    def answer(self, path, body):
        """Returns the status and the answer for a request. The caller holds node.changed."""
        path, _, query = path.partition("?")
        _, _, id, action = (path + "//").split("/")[:4]
        if not id and not body:
            named = [workflow for workflow in self.by_id.values() if "name=%s" % workflow["name"] in query.split("&")]
            return 200, {"workflows": named[-1:]}
        if not id:
            self.sent.append(body)
            if self.refuse:
                errors = self.refuse.pop(0)
                return 422, {"message": errors[0]["message"], "code": "invalid_task", "errors": errors}
            id = "00000000-0000-0000-0000-%012d" % len(self.by_id)
            self.by_id[id] = {"id": id, "name": body["name"], "reruns": 0, "steps": [
                {"name": step["name"], "type": step["type"], "status": "SCHEDULED", "request": step} for step in body["steps"]
            ]}
            self.run(self.by_id[id])
            return 201, {"id": id, "status": self.by_id[id]["status"]}
        if id not in self.by_id:
            return 404, {"message": "There is no workflow %s." % id, "code": "not_found"}
        workflow = self.by_id[id]
        if action == "delete":
            if workflow["status"] == "STARTED":
                return 409, {"message": "The workflow is still running.", "code": "unfinished"}
            del self.by_id[id]
        elif action == "cancel":
            if workflow["status"] != "STARTED":
                return 409, {"message": "The workflow has ended.", "code": "finished"}
            workflow["status"] = "REVOKED"
            for step in workflow["steps"]:
                if step["status"] not in DONE:
                    step["status"] = self.node.tasks[step["task"]]["status"] = "REVOKED"
            self.node.changed.notify_all()
        elif action == "rerun":
            if workflow["status"] == "STARTED":
                return 409, {"message": "The workflow is still running.", "code": "unfinished"}
            workflow["reruns"] += 1
            for step in workflow["steps"]:
                if step["name"] == body.get("from") or "only" in body and step["status"] == "FAILURE" or any(
                    other["name"] in waits_for(step["request"]) and other["status"] == "SCHEDULED" for other in workflow["steps"]
                ):
                    step["status"] = "SCHEDULED"
            self.run(workflow)
        return 200, workflow

    def run(self, workflow):
        steps = {step["name"]: step for step in workflow["steps"]}
        for step in workflow["steps"]:
            if step["status"] != "SCHEDULED":
                continue
            request = step["request"]
            before = [steps[name] for name in waits_for(request)]
            results = {name: other.get("result") for name, other in steps.items()}
            step["task"] = "%s-%s-%d" % (workflow["id"], step["name"], workflow["reruns"])
            task = {"id": step["task"], "type": step["type"], "args": request["args"], "request": request}
            try:
                outcome = self.run_step(step, request, before, results)
            except (LookupError, TypeError) as err:  # a reference that leads nowhere
                outcome = {"status": "FAILURE", "reason": "reference", "error": {"type": "", "message": str(err)}}
            skipped = {"status": "REVOKED", "reason": "skipped"} if outcome["status"] == "SKIPPED" else {}
            self.node.tasks[step["task"]] = {**task, **outcome, **skipped}
            step.update(outcome)
        states = {step["status"] for step in workflow["steps"] if step["request"].get("on_failure") != "continue"}
        workflow["status"] = "STARTED" if states & {"STARTED", "SCHEDULED"} else "FAILURE" if "FAILURE" in states else "SUCCESS"
        self.node.changed.notify_all()

    def run_step(self, step, request, before, results):
        """Returns the status and the result or error of a step. before are the steps that it waits for."""
        if any(other["status"] not in DONE for other in before):
            return {"status": "SCHEDULED"}
        failed = any(other["status"] == "FAILURE" and other["request"].get("on_failure") != "continue" for other in before)
        if not should_run(request.get("if"), failed, results):
            return {"status": "SKIPPED"}
        if "each" not in request:
            return self.node.run(step["type"], resolve(request["args"], results))
        calls = [self.node.run(step["type"], resolve(request["args"], results, item)) for item in resolve(request["each"], results)]
        for part, call in enumerate(calls):
            id = "%s-%d" % (step["task"], part)
            self.node.tasks[id] = {"id": id, "type": step["type"], "args": {}, "request": request, "part": part + 1, **call}
        failed = sum(call["status"] == "FAILURE" for call in calls)
        step["parts"] = {"total": len(calls), "finished": len(calls), "failed": failed}
        if failed:
            return {"status": "FAILURE", "reason": "parts", "error": {"type": "PartsFailed", "message": "%d parts failed" % failed}}
        return {"status": "SUCCESS", "result": [call["result"] for call in calls]}


def should_run(condition, failed, results):
    if isinstance(condition, dict):
        value = resolve(condition, results)
        return not failed and (value == condition["equals"] if "equals" in condition else bool(value))
    return condition == "always" or failed == (condition == "failure")


def waits_for(value):
    """Returns the names of the steps that a part of a request mentions."""
    if isinstance(value, dict):
        names = {value["$from"]} if "$from" in value else set(value.get("after", ()))
        return names.union(*map(waits_for, value.values()))
    return set().union(*map(waits_for, value)) if isinstance(value, list) else set()


def resolve(value, results, item=None):
    """Replaces references."""
    if isinstance(value, list):
        return [resolve(inner, results, item) for inner in value]
    if not isinstance(value, dict):
        return value
    if "$from" not in value and "$item" not in value:
        return {key: resolve(inner, results, item) for key, inner in value.items()}
    found = results[value["$from"]] if "$from" in value else item
    for key in (value.get("path") or value.get("$item") or "").split("/")[1:]:
        found = found[int(key)] if isinstance(found, list) else found[key]
    return found
