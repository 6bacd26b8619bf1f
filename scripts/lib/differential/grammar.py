"""Reads the files in templates/, which say how the commands of a group are written: one template in a line.

A word in capitals stands for itself, one in small letters for a random argument: see `Arguments`.

    [ a | b c ]   one of these, or nothing
    ( a | b c )   one of these
    { a b ... }   these once or several times; with # in front, their number comes first
    a ; b         several commands, one after the other
    valkey: a     only if the name and version of the other server begin with this pattern

A template is a list of commands. A command is a list of words and of pairs: what brackets mean, and what they contain.
"""
import functools
import glob
import os
import re

FOLDER = os.path.join(os.path.dirname(os.path.abspath(__file__)), "templates")

MAYBE, ONE, MANY, COUNTED = "maybe", "one", "many", "counted"
OPENING = {"[": (MAYBE, "]"), "(": (ONE, ")"), "{": (MANY, "}"), "#{": (COUNTED, "}")}


def groups():
    """The names of the groups."""
    return sorted(os.path.basename(path)[: -len(".txt")] for path in glob.glob(os.path.join(FOLDER, "*.txt")))


@functools.cache
def load(group, oracle_name=None):
    """Returns the templates of a group: those for one server, or all."""
    with open(os.path.join(FOLDER, f"{group}.txt")) as file:
        lines = [line.strip() for line in file if line.strip() and not line.startswith("#")]
    parts = [line.rpartition(": ") for line in lines]
    lines = [line for oracle, _, line in parts if oracle_name is None or re.match(oracle, oracle_name)]
    return [[parse(command) for command in line.split(" ; ")] for line in lines]


def command_names(groups):
    """The commands that have a template in these groups; those with subcommands also as `XGROUP|CREATE`."""
    commands = [command for group in groups for template in load(group) for command in template]
    return {"|".join(map(str, command[:length])) for command in commands for length in (1, 2)}


def parse(text):
    for bracket in "[](){}":
        text = text.replace(bracket, f" {bracket} ")
    return sequence(iter(text.replace("# {", "#{").split()), None)


def sequence(words, closing):
    """The words up to a closing bracket."""
    found = []
    for word in words:
        if word == closing:
            break
        if word in OPENING:
            kind, end = OPENING[word]
            inside = sequence(words, end)
            found.append((kind, alternatives(inside) if kind in (MAYBE, ONE) else inside[: inside.index("...")]))
        else:
            found.append(word)
    return found


def alternatives(words):
    """Splits a list at each bar."""
    found = [[]]
    for word in words:
        if word == "|":
            found.append([])
        else:
            found[-1].append(word)
    return found
