"""What must hold on each system and each kind of disk."""

import os
import unittest

from support import Case, spoiled_files

IS_BLIND = "blind" in os.environ["MACHINE"]


class Sample(Case):
    def test_calls_change_files_through_links(self):
        self.write({"real/deep/" + name: "old" for name in ("near", "far", "up", "kept")})
        (self.folder / "link").symlink_to("real/deep")
        got = self.story("""
            def work():
                outside = os.path.join(os.environ["TMPDIR"], "link")
                os.symlink(os.getcwd() + "/link", outside)
                os.symlink("loop", outside + "/loop")
                for path in "link/near", outside + "/far", "link/../deep/up":
                    write(path, "new")
                status = os.system("exec 2>/dev/null; true > link/loop/file")
                os.remove("link/loop")
                return status != 0, "/folders/" in os.getcwd()

            def note(n):
                os.system("echo %d >> log" % n)
        """, """
            print(*pool.submit(work).result())
            with pytasks.Executor(int(sys.argv[1]), folder=".") as writers:
                list(writers.map(note, range(6)))
        """, 1 if IS_BLIND else 3)  # a blind node cannot join the lines of several shells
        files = self.files()
        self.assertEqual(sorted(files.pop("log").split()), list("012345"))
        self.assertEqual(files, {
            "real/deep/near": "new", "real/deep/far": "new", "real/deep/up": "new", "real/deep/kept": "old",
        })
        self.assertEqual((got, spoiled_files()), (["True %s" % ("translated" in os.environ["MACHINE"])], []))


class Times(Case):
    def test_files_that_a_call_only_opens_stay_away(self):
        self.write({"deleted": "first", "edited": "first"})

        def edit():
            (self.folder / "deleted").unlink()
            self.write({"edited": "second"})

        self.witness.actions["call"] = edit
        self.story("""
            def look():
                open("deleted", "r+").close(), open("edited", "r+").close()
                meet("call")
        """, "pool.submit(look).result()")
        self.assertEqual((self.files(), self.errors), ({"edited": "second"}, ""))

    def test_a_write_within_the_second_of_the_last_one(self):
        """Three tries, because a second may just end."""
        got = self.story("""
            def update():
                with open("file", "r+") as file:
                    file.write("new")
        """, """
            for _ in range(3):
                write("file", "old")
                pool.submit(update).result()
                print(read("file"))
        """)
        self.assertEqual(got, ["new"] * 3)


class OpenFiles(Case):
    def test_a_worker_outlasts_a_file_and_a_folder(self):
        self.write({"file": "a", "folder/file": "b", "changed": "c"})
        got = self.story("""
            def look():
                if not hasattr(sys, "readers"):
                    sys.readers = [os.open(name, os.O_RDONLY) for name in ("file", "folder/file", "changed")]
                return sorted(os.listdir()), b"".join(os.pread(reader, 1, 0) for reader in sys.readers)

            def look_again():
                return sorted(os.listdir()), hasattr(sys, "readers")
        """, """
            with pytasks.Executor(1, folder=".") as single:
                single.submit(look).result()
                os.remove("file"), os.remove("folder/file"), os.rmdir("folder")
                print(*single.submit(look).result())
                write("changed", "d")
                print(*single.submit(look_again).result())
        """)
        self.assertEqual(got, ["['changed', 'story.py'] b'abc'", "['changed', 'story.py'] False"])

    def test_what_the_disk_keeps_for_an_open_file_stays_there(self):
        self.write({"input": "a"})
        self.story("""
            def work():
                sys.kept = open("scratch", "w"), open("input")
                os.remove("scratch"), os.remove("input")
                print("text", file=sys.kept[0], flush=True)
                write(".nfs00000000000000110000002a", "as on NFS")
        """, "pool.submit(work).result()")
        self.assertEqual(self.files(), {})

    def test_a_descriptor_does_not_reach_the_shelf_after_its_name_is_gone(self):
        self.write({"file": "a"})
        self.story("""
            def hold():
                sys.held = os.open("file", os.O_RDONLY)

            def change():
                os.fchmod(sys.held, 0o777)
        """, """
            with pytasks.Executor(1, folder=".") as single:
                single.submit(hold).result()
                os.remove("file")
                single.submit(change).exception()
        """)
        self.assertEqual(spoiled_files(), [])

    def test_a_name_that_looks_deleted(self):
        got = self.story("""
            def note(text):
                if not hasattr(sys, "log"):
                    sys.log = open("log (deleted)", "w")
                print(text, end="", file=sys.log, flush=True)
        """, """
            with pytasks.Executor(1, folder=".") as single:
                for text in "ab":
                    single.submit(note, text).result()
                    print(read("log (deleted)"))
        """)
        self.assertEqual(got, ["a", "ab"])


if __name__ == "__main__":
    unittest.main()
