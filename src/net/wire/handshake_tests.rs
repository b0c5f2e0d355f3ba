use super::*;

fn credentials(node: &str, secret: &str) -> Credentials {
    Credentials {
        cluster: "shop".into(),
        node: node.into(),
        secret: secret.into(),
        accepted_secret: None,
        binding: Vec::new(),
    }
}

/// Runs the whole handshake. Returns the peer's name as each side knows it at the end.
fn exchange(dialer: Credentials, listener: Credentials) -> Result<(String, String), HandshakeError> {
    let (dialer, first) = HandshakeDialer::start(dialer, [1; NONCE_BYTES]);
    let (listener, challenge) = HandshakeListener::start(listener, [2; NONCE_BYTES], &first)?;
    let (dialer, proof) = dialer.answer_challenge(&challenge)?;
    let (dialer_name, proof) = listener.verify(&proof)?;
    Ok((dialer.verify(&proof)?, dialer_name))
}

#[test]
fn two_nodes_with_the_same_secret_learn_each_others_name() {
    let known = exchange(credentials("a", "secret"), credentials("b", "secret"));
    assert_eq!(known, Ok(("b".into(), "a".into())));
    assert!(exchange(credentials("a", ""), credentials("b", "")).is_ok(), "without a secret the exchange is the same");
}

#[test]
fn another_secret_cluster_or_tls_session_is_refused() {
    assert_eq!(exchange(credentials("a", "secret"), credentials("b", "other")), Err(HandshakeError::Proof));
    assert_eq!(exchange(credentials("a", ""), credentials("b", "secret")), Err(HandshakeError::Proof));
    let elsewhere = Credentials { cluster: "mall".into(), ..credentials("a", "secret") };
    assert_eq!(exchange(elsewhere, credentials("b", "secret")), Err(HandshakeError::Cluster));
    let other_session = Credentials { binding: b"session 2".into(), ..credentials("a", "secret") };
    assert_eq!(exchange(other_session, credentials("b", "secret")), Err(HandshakeError::Proof));
}

#[test]
fn a_listener_that_does_not_know_the_secret_cannot_answer() {
    let (dialer, first) = HandshakeDialer::start(credentials("a", "secret"), [1; NONCE_BYTES]);
    let (_, challenge) =
        HandshakeListener::start(credentials("b", "guess"), [2; NONCE_BYTES], &first).expect("well-formed");
    let (dialer, proof) = dialer.answer_challenge(&challenge).expect("well-formed");
    // The impostor has only what the dialer sent.
    assert_eq!(dialer.verify(&proof), Err(HandshakeError::Proof));
}

#[test]
fn a_proof_sent_back_to_its_maker_proves_nothing() {
    // The impostor opens a second connection to the dialer's own listener and repeats the dialer's messages there.
    let (dialer, first) = HandshakeDialer::start(credentials("a", "secret"), [1; NONCE_BYTES]);
    let own = HandshakeListener::start(credentials("a", "secret"), [3; NONCE_BYTES], &first).expect("well-formed");
    let (listener, challenge) = own;
    let (_, proof) = dialer.answer_challenge(&challenge).expect("well-formed");
    let (_, listener_proof) = listener.verify(&proof).expect("honest so far: it is the dialer's own secret");
    // Neither proof is valid in the other role.
    let (_, first) = HandshakeDialer::start(credentials("a", "secret"), [1; NONCE_BYTES]);
    let (again, _) =
        HandshakeListener::start(credentials("a", "secret"), [3; NONCE_BYTES], &first).expect("well-formed");
    assert_eq!(again.verify(&listener_proof).map(|_| ()), Err(HandshakeError::Proof));
}

#[test]
fn a_nonce_sent_back_is_a_reflection() {
    let (dialer, first) = HandshakeDialer::start(credentials("a", "secret"), [1; NONCE_BYTES]);
    let same = HandshakeListener::start(credentials("b", "secret"), [1; NONCE_BYTES], &first).map(|_| ());
    assert_eq!(same, Err(HandshakeError::Reflection));
    let challenge = [&first[..NONCE_BYTES], b"\x01b"].concat();
    assert_eq!(dialer.answer_challenge(&challenge).map(|_| ()), Err(HandshakeError::Reflection));
}

#[test]
fn an_old_proof_does_not_fit_a_new_challenge() {
    let (dialer, first) = HandshakeDialer::start(credentials("a", "secret"), [1; NONCE_BYTES]);
    let (_, challenge) =
        HandshakeListener::start(credentials("b", "secret"), [2; NONCE_BYTES], &first).expect("well-formed");
    let (_, old) = dialer.answer_challenge(&challenge).expect("well-formed");
    let (fresh, _) =
        HandshakeListener::start(credentials("b", "secret"), [4; NONCE_BYTES], &first).expect("well-formed");
    assert_eq!(fresh.verify(&old).map(|_| ()), Err(HandshakeError::Proof));
}

#[test]
fn every_changed_or_missing_byte_is_refused() {
    let start = || HandshakeDialer::start(credentials("node-a", "secret"), [1; NONCE_BYTES]);
    let listen = |first: &[u8]| HandshakeListener::start(credentials("node-b", "secret"), [2; NONCE_BYTES], first);
    let (_, first) = start();
    for length in 0..first.len() {
        assert!(listen(&first[..length]).is_err(), "{length} bytes");
    }
    for at in 0..first.len() {
        let mut changed = first.to_vec();
        changed[at] ^= 0x20;
        let (dialer, _) = start();
        // A damaged message that is still well-formed gives another transcript.
        let proved = listen(&changed).and_then(|(listener, challenge)| {
            let (_, proof) = dialer.answer_challenge(&challenge)?;
            listener.verify(&proof).map(|_| ())
        });
        assert!(proved.is_err(), "byte {at}");
    }
}

#[test]
fn names_that_would_garble_a_log_are_malformed() {
    let message = |name: &[u8]| {
        let length = [name.len() as u8];
        [&[9; NONCE_BYTES][..], b"\x04shop", &length, name].concat()
    };
    let listen =
        |first: &[u8]| HandshakeListener::start(credentials("b", "secret"), [2; NONCE_BYTES], first).map(|_| ());
    assert_eq!(listen(&message(b"fine")), Ok(()));
    for name in [&b""[..], b"two\nlines", b"\xff", &[b'x'; 129]] {
        assert_eq!(listen(&message(name)), Err(HandshakeError::Malformed), "{name:?}");
    }
}

#[test]
fn nodes_at_neighbouring_steps_of_a_rotation_meet_and_others_do_not() {
    let steps = [("old", None), ("old", Some("new")), ("new", Some("old")), ("new", None)];
    let at = |node, step: usize| Credentials {
        accepted_secret: steps[step].1.map(Vec::from),
        ..credentials(node, steps[step].0)
    };
    let meet = |dialer, listener| {
        let (dialer, opening) = HandshakeDialer::start(at("a", dialer), [1; NONCE_BYTES]);
        let (listener, challenge) = HandshakeListener::start(at("b", listener), [2; NONCE_BYTES], &opening)?;
        let (dialer, proof) = dialer.answer_challenge(&challenge)?;
        dialer.verify(&listener.verify(&proof)?.1)
    };
    for step in 0..3 {
        assert_eq!([meet(step, step + 1), meet(step + 1, step)], [Ok("b".into()), Ok("b".into())]);
    }
    assert_eq!([meet(0, 3), meet(1, 3), meet(2, 0)], [const { Err(HandshakeError::Proof) }; 3]);
}
