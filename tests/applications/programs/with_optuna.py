"""Four workers of Optuna share a queue of trials, and then sample further ones. No trial is completed twice."""

import multiprocessing

import optuna
from driving import DATABASE_URL, main
from optuna.trial import TrialState

URL = DATABASE_URL.replace("postgresql:", "postgresql+psycopg2:")
WORKERS = 4
QUEUED = [{"x": x / 2, "layers": x % 5 + 1, "kind": "ab"[x % 2]} for x in range(-8, 8)]
TRIALS = len(QUEUED) + 8


def migrate():
    optuna.create_study(storage=URL, study_name="parabola", load_if_exists=True)


def load_study():
    return optuna.load_study(storage=optuna.storages.RDBStorage(URL, heartbeat_interval=60), study_name="parabola")


def objective(trial):
    value = (trial.suggest_float("x", -4, 4) - 1) ** 2 + trial.suggest_int("layers", 1, 5) - 5
    value += trial.suggest_categorical("kind", ["a", "b"]) == "b"
    trial.report(float("inf"), step=0)
    trial.report(value, step=1)
    return value


def optimize():
    limit = optuna.study.MaxTrialsCallback(TRIALS, states=[TrialState.COMPLETE])
    load_study().optimize(objective, callbacks=[limit])


def work():
    study = load_study()
    for trial in study.get_trials(states=[TrialState.RUNNING]):  # Its worker has died.
        study.tell(trial.number, state=TrialState.FAIL)
    present = {trial.user_attrs.get("queued") for trial in study.trials if trial.state != TrialState.FAIL}
    for number, parameters in enumerate(QUEUED):
        if number not in present:
            study.enqueue_trial(parameters, user_attrs={"queued": number})
    workers = [multiprocessing.Process(target=optimize) for _ in range(WORKERS)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    assert [worker.exitcode for worker in workers] == [0] * WORKERS
    study = load_study()
    assert [trial.number for trial in study.trials] == list(range(len(study.trials)))
    completed = study.get_trials(states=[TrialState.COMPLETE])
    assert len(completed) >= TRIALS
    assert study.best_value == min(trial.value for trial in completed)
    queued = [trial for trial in completed if trial.user_attrs]
    queued.sort(key=lambda trial: trial.user_attrs["queued"])
    assert [trial.params for trial in queued] == QUEUED
    return [(trial.params, trial.value, trial.intermediate_values) for trial in queued]


if __name__ == "__main__":
    main(migrate, work)
