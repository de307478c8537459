//! A network that keeps what was sent: a message may arrive never, once, or any number of times.
//!
//! So losses and duplicates need no events, and a world with more messages can do all that one with fewer can.
//! A request that changes nothing at its receiver needs no event either. It is answered in each state of the
//! receiver, and any of these responses may be the one that arrives.

use std::rc::Rc;

/// What would happen if a message arrived now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    ChangesReceiver,
    ChangesNothing,
    /// It changes nothing, and is too old to do so later.
    Obsolete,
}

impl Arrival {
    pub fn without_change(is_old: bool) -> Arrival {
        if is_old { Arrival::Obsolete } else { Arrival::ChangesNothing }
    }
}

/// The messages are interned. `None`: the message is new, or its receiver has changed.
pub struct Network<M>(Vec<(Rc<M>, Option<Arrival>)>);

impl<M> Clone for Network<M> {
    fn clone(&self) -> Network<M> {
        // A copy is made for an event, which sends a few more.
        let mut messages = Vec::with_capacity(self.0.len() + 8);
        messages.extend_from_slice(&self.0);
        Network(messages)
    }
}

impl<M> Network<M> {
    pub fn new() -> Network<M> {
        Network(vec![])
    }

    pub fn get(&self, place: u8) -> &Rc<M> {
        &self.0[usize::from(place)].0
    }

    pub fn messages(&self) -> impl Iterator<Item = &M> {
        self.0.iter().map(|(message, _)| &**message)
    }

    /// The places of the messages that would change their receivers.
    pub fn deliverable(&self) -> impl Iterator<Item = u8> {
        let places = (0..).zip(&self.0);
        places.filter(|(_, it)| it.1 == Some(Arrival::ChangesReceiver)).map(|(place, _)| place)
    }

    pub fn send(&mut self, message: &Rc<M>) {
        match self.0.iter_mut().find(|(other, _)| Rc::ptr_eq(other, message)) {
            Some((_, arrival)) => *arrival = None,
            None => self.0.push((message.clone(), None)),
        }
    }

    pub fn remove(&mut self, is_removed: impl Fn(&M) -> bool) {
        self.0.retain(|(message, _)| !is_removed(message));
    }

    /// To be called after each event. `look` gets the messages that were sent or whose receiver `has_changed`,
    /// and adds the responses to those that change nothing.
    pub fn respond(
        &mut self,
        has_changed: impl Fn(&M) -> bool,
        look: impl Fn(&M, &mut Vec<Rc<M>>) -> Arrival,
    ) {
        let (mut place, mut responses) = (0, vec![]);
        while let Some((message, arrival)) = self.0.get_mut(place) {
            if arrival.is_none() || has_changed(message) {
                *arrival = Some(look(message, &mut responses));
            }
            while let Some(response) = responses.pop() {
                if !self.0.iter().any(|(other, _)| Rc::ptr_eq(other, &response)) {
                    self.0.push((response, None));
                }
            }
            place += 1;
        }
        self.0.retain(|(_, arrival)| *arrival != Some(Arrival::Obsolete));
    }
}
