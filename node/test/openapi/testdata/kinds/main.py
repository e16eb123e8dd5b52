import enum
import os
from dataclasses import dataclass, field
from typing import Dict, List, Optional

from pytasks import task


class Speed(enum.Enum):
    SLOW = "slow"
    FAST = "fast"


@dataclass
class Line:
    price: float
    count: int = 1


@dataclass
class Bill:
    total: float
    notes: dict
    by_speed: Dict[str, float]
    coupon: Optional[str] = None
    lines: List[Line] = field(default_factory=list)


@task(priority=9, cpu=2)
def bill(lines: List[Line], notes: dict, speed: Speed = Speed.SLOW, coupon: Optional[str] = None) -> Bill:
    total = sum(line.price * line.count for line in lines)
    return Bill(total, notes, {speed.value: total}, coupon, lines)


@task(cache=True)
def square(x: int) -> int:
    return x * x


@task
def token() -> str:
    return os.urandom(8).hex()


@task
def refuse(why: str) -> int:
    raise ValueError(why)
