//! Schedules of waiters. The id of each request is that of its waiter, and waiters from 100 on are of a second node.

use super::*;

struct Scene {
    waiters: Waiters,
    now: Time,
    /// The number of elements of every key.
    elements: Option<u64>,
    keys: Vec<Bytes>,
    takes: u32,
}

const STAY: WaitStep = WaitStep::Stay { ticket: 0, tried: 0, waits: true };

impl Scene {
    /// Waiters that wait for an absent key, in this order.
    fn of(ids: impl IntoIterator<Item = u64>) -> Scene {
        let (waiters, now) = (Waiters::default(), Time::default());
        let mut scene = Scene { waiters, now, elements: Some(0), keys: vec!["k".into()], takes: 1 };
        ids.into_iter().for_each(|id| assert_eq!(scene.ask(id, STAY), []));
        scene
    }

    fn ask(&mut self, waiter: u64, step: WaitStep) -> Vec<(u64, Standing)> {
        let (keys, takes) = (self.keys.clone(), self.takes);
        let wait = Wait { waiter, keys, queue: Bytes::new(), takes, step };
        let reply = Reply::Peer { node: NodeId(waiter / 100), id: waiter };
        self.waiters.request(self.now, 1, &wait, reply, self.now + Duration::from_secs(15));
        self.answers()
    }

    fn answers(&mut self) -> Vec<(u64, Standing)> {
        self.waiters.expire(self.now);
        self.waiters.give_turns(self.now, |_| self.elements);
        let answers = self.waiters.answers.drain(..).map(|answer| match answer {
            (Reply::Peer { id, .. }, Ok(Answer::Standing(standing))) => (id, standing),
            other => panic!("{other:?}"),
        });
        answers.collect()
    }

    fn fill(&mut self, elements: u64) -> Vec<(u64, Standing)> {
        self.elements = Some(elements);
        self.keys.iter().for_each(|key| self.waiters.key_changed(key));
        self.answers()
    }

    fn found_nothing(&mut self, (id, standing): (u64, Standing)) -> Vec<(u64, Standing)> {
        let tried = standing.turn.expect("a turn").number;
        self.ask(id, WaitStep::Stay { ticket: standing.ticket, tried, waits: true })
    }
}

fn woken(answers: &[(u64, Standing)]) -> Vec<u64> {
    answers.iter().filter(|(_, standing)| standing.turn.is_some()).map(|(id, _)| *id).collect()
}

#[test]
fn a_key_that_was_filled_before_the_waiter_came_wakes_it() {
    for elements in [Some(1), None] {
        let mut scene = Scene { elements, ..Scene::of([]) };
        let answers = scene.ask(1, STAY);
        assert_eq!(woken(&answers), [1]);
        assert_eq!(scene.found_nothing(answers[0]), [], "and only once");
    }
}

#[test]
fn a_waiter_that_found_nothing_keeps_its_place_and_misses_no_change() {
    let mut scene = Scene::of([2, 1]);
    let first = scene.fill(1);
    assert_eq!((woken(&first), scene.fill(1)), (vec![2], vec![]));
    let second = scene.found_nothing(first[0]);
    assert_eq!(woken(&second), [2], "the key has changed during its turn");
    assert_eq!(scene.found_nothing(first[0]), second, "a repeated request ends no other turn");
    assert_eq!(scene.found_nothing(second[0]), []);
    assert_eq!(woken(&scene.fill(1)), [2]);
    assert_eq!(woken(&scene.ask(2, WaitStep::Leave)), [1], "it has left the element");
}

#[test]
fn a_newcomer_takes_a_place_only_behind_others() {
    let mut scene = Scene::of([]);
    assert_eq!(scene.ask(1, WaitStep::Arrive), [(1, Standing::default())]);
    assert!(scene.waiters.is_empty());
    scene.ask(2, STAY);
    let first = scene.fill(1)[0].1;
    let newcomer = scene.ask(1, WaitStep::Arrive)[0].1;
    assert!(newcomer.ticket > first.ticket && newcomer.turn.is_none());
}

#[test]
fn tickets_of_an_earlier_leader_keep_the_order() {
    let mut scene = Scene::of([]);
    for (id, ticket) in [(1, 9_000), (2, 0), (3, 8_000)] {
        scene.ask(id, WaitStep::Stay { ticket, tried: 0, waits: true });
    }
    assert_eq!(woken(&scene.fill(3)), [3]);
    assert_eq!(woken(&scene.ask(3, WaitStep::Leave)), [1]);
    assert_eq!(woken(&scene.ask(1, WaitStep::Leave)), [2]);
}

#[test]
fn many_elements_go_to_as_many_of_the_first_waiters_in_few_rounds() {
    let mut scene = Scene::of(0..1000);
    let (mut left, mut served, mut rounds) = (600, Vec::new(), 0);
    let mut turns = woken(&scene.fill(left));
    while !turns.is_empty() {
        left -= turns.len() as u64;
        served.extend(turns.iter().copied());
        let mut answers = scene.fill(left);
        turns.iter().for_each(|id| answers.extend(scene.ask(*id, WaitStep::Leave)));
        (turns, rounds) = (woken(&answers), rounds + 1);
    }
    served.sort_unstable();
    assert_eq!(served, (0..600).collect::<Vec<_>>());
    assert!(rounds < 16, "{rounds} rounds");
}

#[test]
fn a_dead_node_costs_the_time_of_one_turn() {
    let mut scene = Scene::of((0..50).chain([100]));
    assert_eq!(woken(&scene.fill(1)), [0]);
    assert_eq!(scene.waiters.next_tick(), scene.now + TURN_MAX);
    scene.now = scene.now + TURN_MAX;
    let answers = scene.answers();
    assert_eq!((woken(&answers), answers.len()), (vec![100], 50));
}

#[test]
fn keys_that_are_filled_together_are_tried_in_the_order_of_the_waiter() {
    let mut scene = Scene { keys: ["z", "a", "z"].map(Bytes::from).to_vec(), ..Scene::of([]) };
    scene.ask(1, STAY);
    let first = scene.fill(1);
    let second = scene.found_nothing(first[0]);
    assert_eq!([&first, &second].map(|it| it[0].1.turn.map(|turn| turn.key)), [Some(0), Some(1)]);
    scene.ask(1, WaitStep::Leave);
    assert!(scene.waiters.queues.is_empty() && scene.waiters.bytes == 0);
}

#[test]
fn a_removal_wakes_only_waiters_that_it_concerns() {
    assert_eq!(Scene::of([1]).fill(0), []);
    let mut scene = Scene { takes: 0, ..Scene::of([]) };
    let first = scene.ask(1, STAY);
    assert_eq!(scene.found_nothing(first[0]), []);
    scene.waiters.range_changed(&KeyRange::whole());
    assert_eq!(woken(&scene.answers()), [1]);
}

#[test]
fn a_waiter_that_does_not_come_again_is_forgotten() {
    let mut scene = Scene::of([1]);
    scene.now = scene.waiters.next_tick();
    assert!(matches!(scene.answers()[..], [(1, Standing { ticket: 1.., turn: None })]));
    scene.now = scene.now + RETURN_MAX;
    assert_eq!(scene.answers(), []);
    assert!(scene.waiters.is_empty() && scene.waiters.next_tick() == Time::NEVER);
}
