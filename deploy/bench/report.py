"""Turns the samples into tables and a plot."""

from __future__ import annotations

import importlib
import statistics
from pathlib import Path
from typing import Any, NamedTuple

from rows import GOALS, NAMES, ROWS, Results, Row, Sample

DISTURBED = 0.1  # cores that other programs may use during a run before the report mentions it
COLORS = {"pytasks": "#1f6fb4", "other": "#7fbf9b", "release": "#a6c8e4"}


class Summary(NamedTuple):
    median: float
    low: float
    high: float
    cpu_us: float


def summarize(systems: dict[str, list[Sample]]) -> dict[str, Summary]:
    """Leaves out the systems that have no samples."""
    summaries = {}
    for name, samples in systems.items():
        if samples:
            values = [sample.value for sample in samples]
            cpu = statistics.median(sample.cpu_us for sample in samples)
            summaries[name] = Summary(statistics.median(values), min(values), max(values), cpu)
    return summaries


def number(row: Row, value: float) -> str:
    return f"{value:.2f}" if row.latency else f"{value:,.0f}"


def amount(row: Row, value: float) -> str:
    return number(row, value) + (" ms" if row.latency else "/s")


def verdict(key: str, name: str, ratio: float) -> str:
    if key not in GOALS or GOALS[key][0] != name:
        return ""
    goal = GOALS[key][1]
    bound, met = ("at most", ratio <= goal) if ROWS[key].latency else ("at least", ratio >= goal)
    return f"{bound} {goal:g}: {'met' if met else 'missed'}"


def cells(key: str, systems: dict[str, list[Sample]]) -> list[list[str]]:
    """Returns a line of the table for each system."""
    row, summaries, lines = ROWS[key], summarize(systems), []
    for name, own in summaries.items():
        comparison = ["", ""]
        if name != "pytasks" and "pytasks" in summaries:
            ratio = summaries["pytasks"].median / own.median
            comparison = [f"{ratio:.2f}", verdict(key, name, ratio)]
        extent = f"{number(row, own.low)} to {number(row, own.high)}"
        lines.append([NAMES[name], amount(row, own.median), extent, f"{own.cpu_us:,.0f} µs", *comparison])
    return lines


def text(results: Results, setup: dict[str, str], failures: list[str]) -> str:
    """Returns a Markdown table for each row, and what a reader must know to trust them."""
    form = "| {:24} | {:>9} | {:>18} | {:>12} | {:>5} | {:21} |"
    head = [["system", "median", "range", "CPU per task", "ratio", "goal"], ["---", *["---:"] * 4, "---"]]
    lines = [f"{name}: {version}" for name, version in setup.items()]
    for key, systems in results.items():
        lines += ["", f"{key}: {ROWS[key].title}", ""]
        lines += [form.format(*line) for line in head + cells(key, systems)]
    lines += ["", "The ratio is the median of pytasks divided by that of the system. CPU includes the clients."]
    lines += ["pytasks is faster if the ratio of rates is above 1, or that of times below 1. A goal is such a ratio."]
    for key, systems in results.items():
        for name, samples in systems.items():
            foreign = max((sample.foreign_cores for sample in samples), default=0)
            if foreign > DISTURBED:
                lines.append(f"Disturbed: {key}, {name}: other programs used up to {foreign:.1f} cores")
    return "\n".join(lines + [f"Incomplete: {failure}" for failure in failures]) + "\n"


def plot(results: Results, file: Path) -> None:
    pyplot = importlib.import_module("matplotlib.pyplot")
    heights = [len(systems) for systems in results.values()]
    picture, panels = pyplot.subplots(
        len(results), squeeze=False, gridspec_kw={"height_ratios": heights}, constrained_layout=True,
        figsize=(9, 0.4 + 0.7 * len(heights) + 0.27 * sum(heights)))
    for panel, (key, systems) in zip(panels.flat, results.items()):
        draw(panel, key, summarize(systems))
    picture.supxlabel("Bars: medians. Black lines: ranges. Dashed lines: goals for pytasks.", fontsize="small")
    picture.savefig(file)


def draw(panel: Any, key: str, summaries: dict[str, Summary]) -> None:
    row = ROWS[key]
    for y, (name, own) in enumerate(summaries.items()):
        extent = [[own.median - own.low], [own.high - own.median]]
        panel.barh(y, own.median, xerr=extent, color=COLORS.get(name, "#bbbbbb"), capsize=2)
        panel.text(1.11, y, amount(row, own.median), transform=panel.get_yaxis_transform(), ha="right", va="center")
    if key in GOALS and GOALS[key][0] in summaries:
        peer, ratio = GOALS[key]
        panel.axvline(ratio * summaries[peer].median, color="#c0392b", linestyle="--")
    panel.set_title(row.title, loc="left", fontsize="medium", fontweight="bold")
    unit = "ms, less is better" if row.latency else "tasks/s, more is better"
    panel.set_title(unit, loc="right", fontsize="small")
    panel.set_yticks(range(len(summaries)), [NAMES[name] for name in summaries])
    panel.xaxis.set_major_formatter("{x:,g}")
    panel.invert_yaxis()
    panel.spines[["top", "right"]].set_visible(False)
