//! Tells if a client has been connected to an address without a break.
//!
//! A program's connections close when it ends. So while one is open, the same program still has the address.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

/// A time in which some connection to an address is always open.
#[derive(Clone, Default)]
pub(crate) struct Contact(Weak<()>);

impl Contact {
    /// Returns false once all those connections have closed, even if others are open again.
    pub fn lasts(&self) -> bool {
        self.0.strong_count() > 0
    }
}

/// The current contact with each address.
#[derive(Default)]
pub(super) struct Contacts(Mutex<BTreeMap<String, Contact>>);

impl Contacts {
    pub fn with(&self, address: &str) -> Contact {
        self.0.lock().get(address).cloned().unwrap_or_default()
    }

    /// Runs the task of a new connection, which continues the contact with its address or begins one.
    pub fn spawn_connection(&self, address: &str, connection: impl Future + Send + 'static) {
        let mut contacts = self.0.lock();
        let current = contacts.get(address).and_then(|contact| contact.0.upgrade());
        let open = current.unwrap_or_else(|| {
            let open = Arc::new(());
            contacts.retain(|_, contact| contact.lasts());
            contacts.insert(address.to_owned(), Contact(Arc::downgrade(&open)));
            open
        });

        tokio::spawn(async move {
            connection.await;
            drop(open);
        });
    }
}
