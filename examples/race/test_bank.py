import threading

from bank import Account

import simharness as sim


@sim.test
def test_no_overdraft():
    for _ in range(10):
        account = Account(100)
        threads = [threading.Thread(target=account.withdraw, args=[70]) for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert account.balance == 30
