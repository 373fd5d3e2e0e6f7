"""Stopping the supervisor also stops its jobs, such as a backup, but leaves the components running."""

import subprocess
import sys
from contextlib import closing

import pytest
from support.fake_components import server
from support.reservations import free_port
from support.waiting import until

from knarr.ctl.local.host import processes, supervisor_client

SUPERVISOR = """
import os, sys
from knarr.ctl.supervisor import logs, loop, renewer
from knarr.ctl.supervisor.spec import Job

run, log, trigger, *argv = sys.argv[1:]
env = dict(os.environ)

class Supervisor(loop.Supervisor):
    def do_job(self, request, message):
        exec(trigger)
        request.respond({})

loop.Supervisor = Supervisor
loop.main(run, log)
"""
"""A supervisor that starts a job on request, so that the tests need not wait for its timers."""
TRIGGERS = {
    "events": "self.events_argv, self.events_env = argv, env; self.record_events()",
    "backup": "self.backup = Job(argv, env, run); self.back_up()",
    "renewal": "self.renewer.configure(argv, env, 0); self.renewer.check(renewer.INTERVAL_S)",
    "address": "self.address_watcher.expect("
    "dict(address='127.0.0.1', file='', content='', is_due=True, argv=argv, env=env))",
    "rotation": "logs.rotate = lambda *_: os.execv(argv[0], argv); self.log_bytes_max = -1; self.rotate()",
}
JOB = """
import os, signal, sys, time
from pathlib import Path
from knarr.ctl.supervisor.children import write_pid

{setup}
write_pid(sys.argv[1], os.getpid())
time.sleep(120)
"""


@pytest.fixture
def start_job(layout):
    """A function that starts a supervisor with one component and one job, and returns these two processes."""
    supervisors = []

    def start(trigger, setup=""):
        job = [sys.executable, "-c", JOB.format(setup=setup), layout.pid_file("job")]
        argv = [sys.executable, "-c", SUPERVISOR, layout.run, layout.log("supervisor"), TRIGGERS[trigger], *job]
        supervisors.append(subprocess.Popen(argv, start_new_session=True))
        with closing(until(lambda: supervisor_client._connect(layout), "the supervisor answers")) as connection:
            component = supervisor_client.launch(server("web", free_port()), layout)
            component.release()
            connection.request({"do": "job"})
        return component.process, until(lambda: processes.read_pid_file(layout.pid_file("job")), "the job runs")

    yield start
    for supervisor in supervisors:
        supervisor.kill()
        supervisor.wait()


@pytest.mark.parametrize("trigger", TRIGGERS)
def test_a_job_stops_with_the_supervisor(layout, start_job, trigger):
    component, job = start_job(trigger)
    supervisor_client.stop(layout)
    assert not job.alive()
    assert component.alive()


def test_a_job_has_time_to_clean_up(layout, start_job):
    handler = "lambda *_: (time.sleep(0.2), Path(sys.argv[1]).with_name('clean').touch(), sys.exit())"
    start_job("backup", f"signal.signal(signal.SIGTERM, {handler})")
    supervisor_client.stop(layout)
    assert (layout.run / "clean").exists()


def test_a_job_that_ignores_the_signal_is_killed(layout, start_job, monkeypatch):
    monkeypatch.setattr(supervisor_client, "JOB_GRACE_S", 0.1)
    _, job = start_job("backup", "signal.signal(signal.SIGTERM, signal.SIG_IGN)")
    supervisor_client.stop(layout)
    assert not job.alive()


def test_a_job_that_stops_the_supervisor_keeps_running(layout, start_job):
    setup = (
        "from knarr.ctl.local.host.supervisor_client import Layout, stop\n"
        f"layout = Layout(Path({str(layout.state_dir)!r}))\n"
        "stop(layout)"
    )
    _, job = start_job("address", setup)
    assert not layout.supervisor_socket.exists()
    assert job.alive()
