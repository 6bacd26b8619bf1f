"""Shows that the checks of the documentation can fail."""
import pathlib
import tempfile
import unittest

from . import links, tour


class Links(unittest.TestCase):
    def problems(self, name, text):
        """Returns the problems of a small repository, after `text` is appended to one of its files."""
        with tempfile.TemporaryDirectory() as folder:
            root = pathlib.Path(folder).resolve()
            files = {"README.md": "", "docs/SUMMARY.md": "[Tour](tour.md)", "docs/tour.md": "# A `b`, c\n# A b c\n```\n# code\n```\n"}
            for path, content in {**files, name: files.get(name, "") + text}.items():
                (root / path).parent.mkdir(exist_ok=True)
                (root / path).write_text(content)
            return list(links.problems(root))

    def test_good_links_pass(self):
        self.assertEqual(self.problems("docs/tour.md", "[a](#a-b-c) [b](tour.md#a-b-c-1) [c](https://example.com) `[d](code)`"), [])

    def test_broken_links_are_found(self):
        for link in ("[a](gone.md)", "![a](gone.png)", "[a]: gone.md", "[`a`](#code)", "[a](../README.md)", "[a](SUMMARY.md)"):
            self.assertRegex("".join(self.problems("docs/tour.md", link)), "^docs/tour.md:6: ", link)

    def test_broken_citations_are_found(self):
        for page in ("gone.md", "tour.md#gone"):
            self.assertEqual(len(self.problems("crates/lib.rs", f"// See docs/{page}.")), 1)

    def test_a_page_must_be_in_the_table_of_contents(self):
        self.assertEqual(self.problems("docs/tls.md", ""), ["docs/tls.md: add this page to docs/SUMMARY.md"])


class Tour(unittest.TestCase):
    def test_commands_are_paired_with_their_output(self):
        self.assertEqual(tour.steps("```console\n$ a\n$ b\n1\n2\n```\ntext\n```console\n$ c\n```"), [("a", ""), ("b", "1\n2\n"), ("c", "")])

    def test_only_the_shown_output_matches(self):
        self.assertTrue(tour.matches("a  1 ...\nb\n", "a 1 2 MiB\nb"))
        self.assertFalse(tour.matches("(integer) 1\n", "(integer) 10\n"))
        self.assertFalse(tour.matches("...\nOK\n", "(error) ERR\n"))
