"""Under gevent, import locks and joins can deadlock between native threads."""

import subprocess
import sys

from scripted_leader import Leader

FIRST_CALL = """
from gevent import monkey
monkey.patch_all()
import sys, threading
from taskmesh import App

get_ident = monkey.get_original("_thread", "get_ident")
start_new_thread = monkey.get_original("_thread", "start_new_thread")
allocate_lock = monkey.get_original("_thread", "allocate_lock")
main, foreign_imports = get_ident(), []

class Finder:
    def find_spec(self, name, path=None, target=None):
        if get_ident() != main:
            foreign_imports.append(name)

def start_and_lose_the_race(function, args):
    # The caller continues only once the new thread has created its event loop.
    created = allocate_lock()
    created.acquire()
    def trace(frame, event, arg):
        if event == "return" and frame.f_code.co_name == "new_event_loop":
            sys.setprofile(None)
            created.release()
    monkey.saved["_thread"]["start_new_thread"] = start_new_thread
    start_new_thread(lambda: (sys.setprofile(trace), function(*args)), ())
    created.acquire()

monkey.saved["_thread"]["start_new_thread"] = start_and_lose_the_race
sys.meta_path.insert(0, Finder())
App(sys.argv[1], timeout=60).submit("test", {})
assert foreign_imports == [], foreign_imports
joined_at_exit = [one for one in threading.enumerate() if not one.daemon]
assert joined_at_exit == [threading.main_thread()], joined_at_exit
"""


def test_the_first_call_imports_only_in_the_calling_thread_and_leaves_nothing_to_join() -> None:
    leader = Leader()
    try:
        address = leader.address.replace("127.0.0.1", "localhost")
        subprocess.run([sys.executable, "-c", FIRST_CALL, address], check=True, timeout=60)
    finally:
        leader.stop()

    assert len(leader.items) == 1
