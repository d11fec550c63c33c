"""Programs that catch an error and log it."""

import asyncio
import contextlib
import logging
import traceback

EXPECTED = (KeyError, ValueError)


class OrderError(Exception):
    pass


def fetch():
    raise ConnectionRefusedError


def read_reply():
    with contextlib.suppress(OSError):
        reply = fetch()
    return reply


async def read_reply_in_task():
    read_reply()


# --- each of these swallows the UnboundLocalError of `read_reply` ------------------------------------------------------


def with_traceback():
    try:
        read_reply()
    except KeyError:
        pass
    except Exception:
        logging.exception("failed")


def as_text():
    try:
        read_reply()
    except (OSError, Exception) as error:
        logging.error(f"failed: {error}")


def printed():
    try:
        read_reply()
    except:
        traceback.print_exc()


def wrap_everything():
    try:
        read_reply()
    except Exception as error:
        raise OrderError from error


def wrapped():
    try:
        wrap_everything()
    except OrderError:
        logging.exception("failed")


async def gathered():
    for error in await asyncio.gather(read_reply_in_task(), return_exceptions=True):
        logging.error("failed", exc_info=error)


# --- correct programs --------------------------------------------------------------------------------------------------


def outage():
    try:
        fetch()
    except Exception:
        logging.exception("failed")


def named_in_variable():
    try:
        int("text")
    except EXPECTED:
        logging.exception("bad input")


def named_and_logged_later():
    try:
        int("text")
    except ValueError as error:
        last_error = error
    logging.error("bad input", exc_info=last_error)


def named_and_wrapped():
    try:
        try:
            int("text")
        except ValueError as error:
            raise OrderError from error
    except Exception:
        logging.exception("failed")


def named_by_the_caller():
    with contextlib.suppress(ValueError):
        try:
            int("text")
        except Exception:
            logging.exception("failed")
            raise


def named_in_group():
    try:
        raise ExceptionGroup("bad input", [ValueError()])
    except* ValueError:
        logging.exception("failed")


def all_expected():
    outage()
    named_in_variable()
    named_and_logged_later()
    named_and_wrapped()
    named_by_the_caller()
    named_in_group()


def all_swallowed():
    with_traceback()
    as_text()
    printed()
    wrapped()
    asyncio.run(gathered())
