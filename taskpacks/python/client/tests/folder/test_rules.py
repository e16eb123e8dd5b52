"""Compares the rules of .pytasksignore with git, on random patterns and paths. RULES_SEEDS sets how many."""

import os
import pathlib
import random
import re
import shutil
import subprocess
import tempfile
import unittest

from pytasks._folder import rules

SEEDS = int(os.environ.get("RULES_SEEDS", 150))
NAMES = ["a", "b", "ab", "ba", "a.c", "1", "a b", "a ", "*", "[", "]", "-", "!a", "#a", "\\", "a\nb"]
TOKENS = [
    "a", "a", "b", "b", ".c", "1", "*", "*", "*", "**", "?", "/", "/", "/", "/**/", "/**", "**/", " ", "\\ ", "\\*",
    "\\", "\\!", "\\#", "#", "!", "[", "]", "-", "[ab]", "[!a]", "[^b]", "[a-c]", "[c-a]", "[]a]", "[a-]", "[\\]]",
    "[/a]", "[[:digit:]]", "[![:alpha:]]", "[[:punct:]b]",
]


def draw_tree(draw):
    """Returns whether each path is a folder. Folders come before what they contain."""
    tree = {}
    for _ in range(80):
        prefix = draw.choice(["", *(path + "/" for path in tree if tree[path] and path.count("/") < 3)])
        tree.setdefault(prefix + draw.choice(NAMES + NAMES[:4] * 3), draw.random() < 0.4)
    return tree


def draw_rules(draw):
    lines = [draw.choice(["", "", "!"]) + "".join(draw.choices(TOKENS, k=draw.randint(1, 4))) for _ in range(8)]
    # Git compares the letters at the start of a pattern first, and then takes a**/b for a, followed by **/b.
    # gitignore(5) says that these stars are ordinary ones.
    lines = [line for line in lines if not re.match(r"(?:!|(?!!))[^*?\[\\]*[^*?\[\\/]\*\*", line)]
    return draw.choice(["\n", "\r\n"]).join(lines) + "\n"


def staying(tree, texts):
    """Returns the paths that stay. texts has the ignore files by prefix."""
    inside, found = {"": rules.Rules(()).extended("", texts[""])}, set()
    for path, is_folder in tree.items():
        around = inside.get(path[:path.rfind("/") + 1])
        if around is None or around.verdict(path, is_folder):
            found.add(path)
        elif is_folder:
            inside[path + "/"] = around.extended(path + "/", texts.get(path + "/", ""))
    return found


class RulesTest(unittest.TestCase):
    @unittest.skipUnless(shutil.which("git"), "no git on PATH")
    def test_like_git(self):
        with tempfile.TemporaryDirectory() as top:
            env = {"PATH": os.environ["PATH"], "HOME": top, "GIT_CONFIG_NOSYSTEM": "1"}
            subprocess.run(["git", "init", "-q", top], env=env, check=True, capture_output=True)
            cases, asked = {}, []
            for seed in range(SEEDS):
                draw = random.Random(seed)
                tree = draw_tree(draw)
                prefixes = ["", *(path + "/" for path in tree if tree[path] and draw.random() < 0.2)]
                cases[seed] = tree, {prefix: draw_rules(draw) for prefix in prefixes}
                for path in ["", *filter(tree.get, tree)]:
                    pathlib.Path(top, str(seed), path).mkdir()
                for prefix, text in cases[seed][1].items():
                    pathlib.Path(top, str(seed), prefix, ".gitignore").write_bytes(text.encode())
                asked += ["%d/%s" % (seed, path) for path in tree]
            answer = subprocess.run(
                ["git", "check-ignore", "--no-index", "--stdin", "-z"], input="\0".join(asked).encode(), cwd=top,
                env=env, check=True, stdout=subprocess.PIPE,
            )
        ignored = set(answer.stdout.decode().split("\0"))
        self.assertTrue(0.1 < len(ignored) / len(asked) < 0.9, "the patterns prove little")
        for seed, (tree, texts) in cases.items():
            with self.subTest(seed=seed, texts=texts):
                self.assertEqual(staying(tree, texts), {path for path in tree if "%d/%s" % (seed, path) in ignored})

    def test_the_pattern_for_a_path_matches_only_that(self):
        tree = {path: is_folder for path, is_folder in draw_tree(random.Random(0)).items() if "\n" not in path}
        for path in tree:
            only = rules.Rules(()).extended("", rules.pattern_for(path))
            self.assertEqual([other for other in tree if only.verdict(other, tree[other])], [path])

    def test_a_line_overrides_the_defaults(self):
        own = rules.defaults().extended("", "!/.env\n*.csv")
        got = [own.verdict(path, False) for path in (".env", "a/.env", "a.csv", "a.txt", ".env.example")]
        self.assertEqual(got, [rules.GOES, rules.SECRET, rules.LISTED, None, None])


if __name__ == "__main__":
    unittest.main()
