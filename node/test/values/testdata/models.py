"""Models of pydantic 1 or 2 whose fields have other keys than their names. CASES has an instance of each."""

import dataclasses
import datetime
from typing import Dict, List, Literal, NamedTuple, Optional, Union

import pydantic
from pydantic import BaseModel, Field

IS_NEW = hasattr(BaseModel, "model_validate")
READS_NAMES = tuple(map(int, pydantic.VERSION.split(".")[:2])) >= (2, 11)


def validate(cls, data):
    return pydantic.TypeAdapter(cls).validate_python(data) if IS_NEW else cls.parse_obj(data)


class User(BaseModel):
    user_name: str = Field(alias="userName")
    born: Optional[datetime.date] = Field(None, alias="birthDay")  # under its name, it would be lost silently


class Shouted(BaseModel, alias_generator=str.upper, extra="forbid"):
    size: int = 0


class Either(BaseModel, **{"populate_by_name" if IS_NEW else "allow_population_by_field_name": True}):
    user_name: str = Field(alias="userName")


class Swapped(BaseModel):
    id: int = Field(alias="_id")
    number: int = Field(alias="id")


class Cat(BaseModel):
    sort: Literal["cat"]
    name: str = Field(alias="catName")


class Dog(BaseModel):
    sort: Literal["dog"]
    name: str = Field(alias="dogName")


class Tree(BaseModel):
    sub_trees: List["Tree"] = Field([], alias="subTrees")


class Pair(NamedTuple):
    user: User
    shouted: Shouted


class Team(BaseModel):
    lead: User = Field(alias="teamLead")
    members: List[User]
    roles: Dict[str, Optional[User]]
    pair: Pair
    pet: Union[Cat, Dog]
    notes: Union[Dict[str, str], User]


if IS_NEW:
    class Users(pydantic.RootModel[List[User]]):
        pass
else:
    Tree.update_forward_refs()

    class Users(BaseModel):
        __root__: List[User]


ANN = {"userName": "ann", "birthDay": "2000-01-02"}
CASES = [
    User(**ANN), Shouted(SIZE=3), Either(userName="bo"), Tree(subTrees=[{"subTrees": [{}]}]), validate(Users, [ANN]),
    Team(
        teamLead=ANN, members=[ANN], roles={"a": ANN, "b": None}, pair=(ANN, {"SIZE": 1}),
        pet={"sort": "dog", "dogName": "Rex"}, notes={"user_name": "stays"},
    ),
    Swapped(_id=1, id=2),
]

if IS_NEW:
    from pydantic import AliasChoices, AliasPath

    class Paths(BaseModel, extra="forbid"):
        first: str = Field(validation_alias=AliasPath("names", 0))
        last: str = Field(validation_alias=AliasPath("names", -1))
        city: str = Field(validation_alias=AliasChoices(AliasPath("home", "city"), "town"))
        code: int = Field(validation_alias="in", serialization_alias="out")

        @pydantic.computed_field
        @property
        def full(self) -> str:
            return self.first + self.last

    class Outward(BaseModel, serialize_by_alias=True, extra="allow"):
        code: int = Field(0, serialization_alias="out")
        paths: Paths

    @dataclasses.dataclass
    class Seat:
        user: User

    @pydantic.dataclasses.dataclass
    class Size:
        in_cm: int = Field(0, alias="cm")

    @pydantic.dataclasses.dataclass(config={"serialize_by_alias": True})
    class Shelf:
        size: Size = Field(None, validation_alias=AliasPath("inner", "size"), serialization_alias="out")
        users: List[User] = Field(default_factory=list)

    class Room(BaseModel):
        seat: Seat
        size: Size
        door: Optional["Door"] = None

    class Door(BaseModel):
        is_open: bool = Field(False, alias="isOpen")

    PATHS = {"names": ["a", "b", "c"], "town": "Ulm", "in": 7}
    ROOM = {"seat": {"user": ANN}, "size": {"cm": 4}, "door": {"isOpen": True}}
    CASES += [Paths(**PATHS), Outward(code=1, paths=PATHS, more=2), Room(**ROOM), Size(cm=5)]
    CASES += [validate(Shelf, {"inner": {"size": {"cm": 6}}, "users": [ANN]})]
