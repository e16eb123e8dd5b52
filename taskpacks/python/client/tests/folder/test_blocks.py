"""Changes a large file at random, and counts the bytes in new blocks. BLOCKS_SEEDS sets how often."""

import hashlib
import os
import random
import tempfile
import unittest

from pytasks._folder.blocks import MARK, cut
from pytasks._folder.format import MAX_BLOCK

SEEDS = int(os.environ.get("BLOCKS_SEEDS", 6))
MB = 1_000_000


def noise(seed, size):
    return hashlib.shake_128(b"%d" % seed).digest(size)


class BlocksTest(unittest.TestCase):
    def setUp(self):
        self.file = tempfile.TemporaryFile(buffering=0)
        self.addCleanup(self.file.close)
        self.blocks, self.marks = [], []

    def store(self, content):
        """Cuts new content after the last one, checks the blocks, and returns how many bytes must be sent."""
        self.file.truncate(0)
        os.pwrite(self.file.fileno(), content, 0)
        blocks, offset = [], 0
        for block, data in cut(self.file.fileno(), len(content), self.blocks, self.marks):
            self.assertEqual(block, (hashlib.sha256(data).digest(), offset, len(data)))
            self.assertTrue(0 < block.size <= MAX_BLOCK and content.startswith(data, offset), block)
            blocks.append(block)
            offset += block.size
        self.assertEqual(offset, len(content))
        known = {block.hash for block in self.blocks}
        self.blocks, self.marks = blocks, [content[block.offset:block.offset + MARK] for block in blocks]
        return sum({block.hash: block.size for block in blocks if block.hash not in known}.values())

    def edit_at_random(self, content, seeds):
        """Each edit builds on the last one. Half of them are near the start of a block."""
        self.store(content)
        for seed in seeds:
            draw = random.Random(seed)
            size = draw.choice([1, draw.randint(1, MB), MB])
            near = max(0, draw.choice(self.blocks).offset + draw.choice([0, 1, MARK - 1, -1, -size // 2]))
            at = draw.choice([near, draw.randrange(len(content))])
            added, removed = [(size, 0), (0, size), (size, size)][seed % 3]
            content = b"".join([content[:at], noise(seed, added), content[at + removed:]])
            self.assertLessEqual(self.store(content), 20 * MB, "seed %d: +%d -%d at %d" % (seed, added, removed, at))
        self.assertLess(len(self.blocks), 12 + 2 * len(seeds))
        self.assertEqual(self.store(content), 0)

    def test_an_edit_leaves_most_blocks(self):
        self.edit_at_random(noise(-1, 40 * MB), range(SEEDS))

    def test_zeros(self):
        """All blocks begin alike, so the search finds their first bytes everywhere."""
        self.assertLessEqual(self.store(bytes(40 * MB)), 2 * MAX_BLOCK)
        self.edit_at_random(bytes(40 * MB), range(SEEDS // 2))

    def test_sizes_around_a_block(self):
        content = noise(0, 2 * MAX_BLOCK + 1)
        for size in MAX_BLOCK + 1, 2 * MAX_BLOCK, 2 * MAX_BLOCK + 1, MAX_BLOCK, 1, 0, MAX_BLOCK - 1:
            self.store(content[:size])

    def test_a_file_that_becomes_shorter_while_it_is_read(self):
        self.store(noise(0, MAX_BLOCK + 5))
        blocks = cut(self.file.fileno(), 3 * MAX_BLOCK, [], [])
        self.assertEqual([block.size for block, _ in blocks], [MAX_BLOCK, 5])


if __name__ == "__main__":
    unittest.main()
