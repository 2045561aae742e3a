//! Subscriptions of clients that do not wait for the confirmations.

use crate::running::{Client, Node, await_settled, command, parse_metrics, until};

fn await_subscriptions(node: &Node, count: u32) {
    until(format!("{count} subscriptions"), || {
        let metrics = parse_metrics(&node.http("GET", "/metrics").1);
        (metrics["trellis_subscriptions"] == f64::from(count)).then_some(())
    });
}

fn has_reply(client: &Client) -> bool {
    let stream = client.raw.0.get_ref();
    stream.set_nonblocking(true).expect("an open socket");
    let has_reply = stream.peek(&mut [0]).is_ok();
    stream.set_nonblocking(false).expect("an open socket");
    has_reply
}

#[test]
fn a_subscription_does_not_wait_for_the_confirmation_of_an_earlier_one() {
    let nodes = Node::cluster(2);

    // A frozen member delays a confirmation by a second at most, which a busy machine can miss.
    let mut client = until("two subscriptions before the first confirmation", || {
        await_settled(&nodes);
        await_subscriptions(&nodes[0], 0);
        let mut client = Client::of(&nodes[0].main);

        nodes[1].signal("STOP");
        client.send(&["SUBSCRIBE first"]);
        await_subscriptions(&nodes[0], 1);
        client.send(&["SUBSCRIBE second"]);
        await_subscriptions(&nodes[0], 2);
        let is_unconfirmed = !has_reply(&client);
        nodes[1].signal("CONT");

        is_unconfirmed.then_some(client)
    });

    assert_eq!(command(&nodes[0], "PUBLISH second result"), ":1");
    assert_eq!(client.reply(), "[subscribe first :1]");
    assert_eq!(client.reply(), "[subscribe second :2]");
    assert_eq!(client.reply(), "[message second result]");
}
