"""Finds the locks and the commit records that transactions have left behind, while other transactions go on."""

from harness.processes import polls
from tests.soak.nodes import read_metrics
from tests.soak.pool import connect_to_node

#: The bank's longest transaction updates all deposits, and ends well within this time.
HELD_S_MAX = 90
#: A commit's records are deleted a tenth of a second after it, so there are moments without any in this time.
_QUIET_S_MAX = 5


def find_left_locks(node, *, held_s_max=HELD_S_MAX):
    """Describe the transactions that do not end, and the accounts that are never free.

    The accounts are tried too, because ``sys.transactions`` cannot list a transaction whose node is gone.
    """

    def list_transactions():
        return set(map(tuple, node.sql("SELECT username, session_id, started FROM sys.transactions")["rows"]))

    def list_locked_accounts():
        with connect_to_node(node, user="app") as connection:
            accounts = set(connection.execute("SELECT id FROM accounts"))
            return accounts.difference(connection.execute("SELECT id FROM accounts FOR UPDATE SKIP LOCKED"))

    if stuck := _find_lasting(list_transactions, held_s_max):
        yield f"These transactions do not end: {sorted(stuck, key=str)}"
    if locked := _find_lasting(list_locked_accounts, held_s_max):
        yield f"These accounts stay locked: {sorted(account for (account,) in locked)}"


def _find_lasting(observe, seconds):
    """Return the items that every observation in this time has."""
    lasting = observe()
    for _ in polls(seconds, interval_s=0.1):
        if not lasting:
            break
        lasting &= observe()
    return lasting


def count_commit_records(nodes):
    """Return the present number of rows in ``sys.commit_records``. Only the node with its primary reports any."""
    return sum(read_metrics(node)["commit_parts_pending"] for node in nodes if not node.prefix)


def watch_least_commit_records(nodes):
    """Return the least number of commit records within a few seconds, which leaves out those of running commits."""
    seen = []
    for _ in polls(_QUIET_S_MAX, interval_s=0.2):
        seen.append(count_commit_records(nodes))
        if not seen[-1]:
            break
    return min(seen)
