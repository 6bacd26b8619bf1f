//! Tests values that are serde types.

use std::collections::BTreeMap;

use annulet_client::{Error, Json};

use crate::support::{FakeNode, cluster_of, options, storing};

#[tokio::test]
async fn json_is_stored_as_text_and_a_wrong_value_is_an_error() {
    let node = FakeNode::start(storing()).await;
    let (_namenode, client) = cluster_of(&[&node], options()).await;
    let unrepresentable = BTreeMap::from([((1, 2), 3)]);
    let error = client.set_json("k", &unrepresentable).await.expect_err("keys must be strings");
    assert!(matches!(error, Error::Encode { .. }) && !error.may_have_run(), "{error}");

    client.set_json("k", &[1, 2]).await.expect("stored");
    assert_eq!(node.heard(), ["SET k [1,2]"]);
    assert_eq!(client.get_json("k").await, Ok(Some(vec![1, 2])));
    assert_eq!(client.get_json::<u8>("missing").await, Ok(None));
    assert!(matches!(client.get_json::<String>("k").await, Err(Error::Decode { .. })));
}

#[test]
fn a_float_is_read_back_exactly() {
    for number in (1..1000).map(|divisor| 1e9 / f64::from(divisor)) {
        let json = Json(number).encode().expect("a finite number");
        assert_eq!(Json::decode(json), Ok(Json(number)));
    }
}

#[test]
fn a_float_that_json_cannot_represent_is_refused_wherever_it_is() {
    #[derive(serde::Serialize)]
    enum Shape {
        Struct { sizes: Vec<Option<f32>> },
        Tuple(u128, BTreeMap<u8, f32>),
    }
    let shapes = |size| {
        let in_map = Shape::Tuple(u128::MAX, BTreeMap::from([(1, size)]));
        [Shape::Struct { sizes: vec![None, Some(size)] }, in_map].map(|it| Json((it, ())).encode())
    };
    assert!(shapes(1.5).iter().all(Result::is_ok));
    for size in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY] {
        let reason = format!("JSON has no number for {size}");
        let refused = Err(Error::Encode { reason });
        assert_eq!(shapes(size), [refused.clone(), refused]);
    }
}
