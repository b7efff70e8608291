//! Plays a [`Story`]: starts and ends its instances, and applies its faults.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Once};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{mem, panic};

use fastrand::Rng;
use lock_runtime::internals::{seed_random_bits, set_wall_clock};
use lock_runtime::testing::TestStore;
use tokio::runtime;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use crate::history::{Entry, Event, JOB};
use crate::service;
use crate::story::{Fault, Id, MINUTE, Options, Settings, Step, Story};

/// The Unix time at which each story begins. It is a multiple of each period, and easy to subtract in a history.
pub(crate) const START: u64 = 1_800_000_000;

/// What all instances share.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) settings: Settings,
    pub(crate) store: TestStore,
    /// Notified when a fault begins, or an instance is gone.
    pub(crate) changed: Notify,
    began: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    rng: Rng,
    history: Vec<Entry>,
    faults: Vec<(Option<Id>, Fault)>,
    /// The instances whose processes have exited or crashed.
    gone: Vec<Id>,
    crashed: Vec<Id>,
}

/// One process of the service.
#[derive(Debug, Clone)]
pub(crate) struct Instance {
    pub(crate) world: Arc<World>,
    pub(crate) id: Id,
    pub(crate) options: Options,
}

tokio::task_local! {
    /// The instance whose wall clock the current task reads.
    pub(crate) static INSTANCE: Instance;
}

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Returns the history of a story.
pub(crate) fn run(story: &Story) -> Vec<Entry> {
    watch_for_panics();
    let runtime = runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let history = runtime.unwrap().block_on(play(story));
    assert!(!HAS_PANICKED.take(), "SEEDS={} makes a task panic", story.seed);
    history
}

/// Tokio catches the panic of a background task, so a story would go on without that task, and might pass. The panics
/// that a story plans use `resume_unwind`, which calls no hook.
fn watch_for_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            HAS_PANICKED.set(true);
            print(info);
        }));
    });
}

async fn play(story: &Story) -> Vec<Entry> {
    // The runtime recognises a paused clock by its distance from the real one, so the two must never meet.
    sleep(MINUTE * 600).await;
    seed_random_bits(story.seed);
    set_wall_clock(wall_clock);
    let rng = Rng::with_seed(!story.seed);
    let world = Arc::new(World {
        settings: story.settings,
        store: TestStore::new(),
        changed: Notify::new(),
        began: Instant::now(),
        state: Mutex::new(State {
            rng,
            history: Vec::new(),
            faults: Vec::new(),
            gone: Vec::new(),
            crashed: Vec::new(),
        }),
    });
    let mut processes = BTreeMap::new();
    for &(at, step) in &story.steps {
        sleep_until(world.began + at).await;
        world.log(None, Event::Step(step));
        match step {
            Step::Start(id, options) => {
                let (terminate, terminated) = oneshot::channel::<()>();
                let instance = Instance { world: Arc::clone(&world), id, options };
                processes
                    .insert(id, (tokio::spawn(service::main(instance, terminated)), terminate));
            }
            // Dropping the sender is the signal.
            Step::Stop(id) => drop(processes.remove(&id)),
            Step::Crash(id) => {
                world.state().crashed.push(id);
                world.cut_off(id);
                processes.remove(&id).unwrap().0.abort();
            }
            Step::Evict => {
                let operator = world.store.manager();
                for (key, _) in operator.records(&format!("{JOB}:")).await.unwrap() {
                    operator.forget(key).await.unwrap();
                }
            }
            Step::Break(target, fault) => world.state().faults.push((target, fault)),
            Step::Mend(target, fault) => {
                let faults = &mut world.state().faults;
                faults.remove(faults.iter().position(|it| *it == (target, fault)).unwrap());
            }
        }
        world.changed.notify_waiters();
        set_wall_clock(wall_clock);
    }
    sleep_until(world.began + story.settings.kind.length()).await;
    let exits: Vec<_> = processes.into_values().map(|(process, _terminate)| process).collect();
    for exit in exits {
        exit.await.unwrap();
    }
    for (key, _) in world.store.manager().list("").await.unwrap() {
        world.log(None, Event::LeftLocked(key.to_string()));
    }
    mem::take(&mut world.state().history)
}

impl World {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Returns the true time since the start of the story.
    pub(crate) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub(crate) fn draw<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        draw(&mut self.state().rng)
    }

    fn log(&self, instance: Option<Id>, event: Event) {
        self.state().history.push(Entry { at: self.now(), instance, event });
    }

    /// Ends a process for the store. Its manager lives on as a task, but none of its requests arrives.
    pub(crate) fn cut_off(&self, id: Id) {
        self.state().gone.push(id);
        self.changed.notify_waiters();
    }
}

impl Instance {
    pub(crate) fn log(&self, event: Event) {
        self.world.log(Some(self.id), event);
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.world.state().gone.contains(&self.id)
    }

    pub(crate) fn has_crashed(&self) -> bool {
        self.world.state().crashed.contains(&self.id)
    }

    pub(crate) fn has(&self, fault: Fault) -> bool {
        let faults = &self.world.state().faults;
        faults.contains(&(None, fault)) || faults.contains(&(Some(self.id), fault))
    }

    pub(crate) fn wall_clock(&self) -> SystemTime {
        let jump = self.world.state().faults.iter().find_map(|fault| match *fault {
            (Some(id), Fault::Clock { ahead, .. }) if id == self.id => Some(ahead),
            _ => None,
        });
        let error = jump.unwrap_or(0) * 1_000 + self.options.skew_millis;
        let start = Duration::from_millis((START * 1_000).saturating_add_signed(error));
        UNIX_EPOCH + start + self.world.now()
    }
}

fn wall_clock() -> SystemTime {
    INSTANCE.with(Instance::wall_clock)
}
