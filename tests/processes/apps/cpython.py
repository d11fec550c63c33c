"""Runs a test module of CPython."""

import logging
import sys
import unittest


def main():
    logging.getLogger().setLevel(logging.INFO)
    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromName(f"test.{sys.argv[1]}").run(result)
    wrong = [test.id() for test, _ in (*result.failures, *result.errors)]
    logging.info({"kind": "Tested", "count": result.testsRun, "wrong": wrong})
