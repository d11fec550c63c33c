import sys

from turnstile.host import CAPACITY


def add_options(parser):
    parser.add_argument("rooms", type=int)


def run(args):
    sys.stdout.write(f"{args.rooms * CAPACITY} visitors\n")
    return 0
