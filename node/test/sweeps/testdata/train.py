"""A program for Hydra that knows nothing of pytasks."""

import json
import logging
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import hydra
from hydra.core.config_store import ConfigStore
from hydra.core.hydra_config import HydraConfig
from omegaconf import OmegaConf

log = logging.getLogger(__name__)
OmegaConf.register_new_resolver("twice", lambda value: 2 * value)


@dataclass
class Config:
    rate: int = 1
    steps: int = "${twice:${rate}}"
    color: str = "${oc.env:COLOR,none}"
    fault: str = ""


ConfigStore.instance().store("config", Config)


@hydra.main(version_base=None, config_name="config")
def train(cfg):
    output = Path(HydraConfig.get().runtime.output_dir)
    log.info("training with %d", cfg.rate)
    (output / "best.pt").write_text(json.dumps({
        "steps": cfg.steps, "color": cfg.color, "data": Path(hydra.utils.to_absolute_path("data.txt")).read_text(),
        "is_in_output": os.path.samefile(".", output), "is_resumed": (output / "best.pt").exists(),
        "task": os.environ.get("PYTASKS_TASK_ID"), "gpus": os.environ.get("CUDA_VISIBLE_DEVICES"),
        "has_pytasks": "pytasks" in sys.modules,
    }))
    if cfg.fault == "summary":
        (output.parent / "summary.txt").write_text(str(cfg.rate))
    if cfg.fault == "raise":
        raise ArithmeticError("the loss is not a number")
    if cfg.fault == "hang":
        time.sleep(60)
    if cfg.fault == "crash":
        os._exit(3)


if __name__ == "__main__":
    train()
