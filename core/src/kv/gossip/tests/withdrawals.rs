//! A removal takes its data out of the broadcasts that are queued or repeated later.

use super::*;
use crate::wire::message::{Removal, Removed};

const SECOND: Duration = Duration::from_secs(1);

fn removal(broadcast: &UserBroadcast) -> Arc<dyn Removal> {
    let Some(Removed::Entries(removal)) = &broadcast.removes else { panic!("{broadcast:?} removes no entries") };
    removal.clone()
}

#[test]
fn removals_through_any_node_leave_only_the_other_entries_of_an_earlier_broadcast() {
    let now = start();
    let [mut here, mut there] = [store(), store()];
    here.join(now, KEY, &Value::new(map(now, &["a", "b", "c"]))).unwrap();
    let written = broadcasts(&mut here);
    assert!(written[0].removes.is_none());
    deliver(&mut there, now, &written);
    outputs(&mut there);

    remove(&mut there, now + SECOND, KEY, "a");
    deliver(&mut here, now + SECOND, &broadcasts(&mut there));
    remove(&mut here, now + SECOND, KEY, "b");
    remove(&mut here, now + SECOND, KEY, "c");
    let removals: Vec<_> = broadcasts(&mut here).iter().map(removal).collect();

    let mut late = store();
    let rest = removals[0].take_from(written[0].payload.clone(), &removals[1..2]).unwrap();
    late.handle(now + 10 * MINUTE, Input::UserMessage(rest));
    assert_eq!(entries(&late, KEY).unwrap(), [("c".to_owned(), 1)]);
    assert_eq!(removals[0].take_from(written[0].payload.clone(), &removals[1..]), None);
}

#[test]
fn a_delete_and_a_replacement_remove_the_whole_key_on_every_node() {
    for replacement in [None, Some(Value::new(map(start(), &["new"])))] {
        let now = start();
        let [mut here, mut there] = [store(), store()];
        insert(&mut here, now, KEY, "a", 1);
        deliver(&mut there, now, &broadcasts(&mut here));
        outputs(&mut there);

        let version = here.get(KEY).unwrap().version;
        assert!(here.replace(now + SECOND, KEY, version, replacement.as_ref()).unwrap());
        let sent = broadcasts(&mut here);
        deliver(&mut there, now + SECOND, &sent);
        assert!(matches!(sent[0].removes, Some(Removed::Key)));
        assert!(matches!(broadcasts(&mut there)[0].removes, Some(Removed::Key)));
    }
}

#[test]
fn a_node_that_keeps_writing_does_not_repeat_an_entry_whose_tombstone_has_expired() {
    let mut now = start();
    let [mut here, mut there] = [store(), store()];
    insert(&mut here, now, KEY, "removed", 1);
    deliver(&mut there, now, &broadcasts(&mut here));
    remove(&mut there, now + SECOND, KEY, "removed");
    deliver(&mut here, now + SECOND, &broadcasts(&mut there));
    for _ in 0..20 {
        now = now + MINUTE / 2;
        insert(&mut here, now, KEY, "busy", 1);
        here.handle(now, Input::Tick);
    }

    outputs(&mut here);
    here.rebroadcast_own(now);
    assert_eq!(names(&broadcasts(&mut here)[0]), ["busy"]);
}
