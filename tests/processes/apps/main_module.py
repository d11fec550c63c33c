"""Shows how long the globals of `__main__` live."""

import atexit
import sys


class Finalized:
    def __del__(self):
        print("finalized")


kept = Finalized()
atexit.register(lambda: print("still main:", vars(sys.modules["__main__"]) is globals()))
print(sys.argv[0] == __file__, sys.argv[1:])
