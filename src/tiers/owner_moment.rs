//! What a partition's owner gives in one step for all reads of a document, such as a dashboard. Pure.
//!
//! Invariant: all parts are of one state of the owner, and in the order of their queries.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::codec::CodecError;
use holdfast_net::envelope::{Bodies, Message, PlainMessage};
use serde::{Deserialize, Serialize};

use crate::archive::ArchivedRows;
use crate::cold::ChangesSinceCold;
use crate::{SinkQuery, SinkRead};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MomentQuery {
    pub blocks: Vec<SinkQuery>,
    /// Those whose rows are read.
    pub tables: Vec<Arc<str>>,
    /// Late changes that wait for their earlier states may be left out. The record names them.
    pub accepts_waiting: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct OwnerMoment {
    pub blocks: Vec<MomentBlocks>,
    pub archives: Vec<ArchivedRows>,
}

/// In both forms, many blocks may be joined under the name of one of them.
#[derive(Debug, Clone, PartialEq)]
pub enum MomentBlocks {
    All(SinkRead),
    SinceCold(ChangesSinceCold),
}

#[derive(Serialize, Deserialize)]
pub enum MomentBlocksMeta {
    All(<SinkRead as Message>::Meta),
    SinceCold(<ChangesSinceCold as Message>::Meta),
}

impl PlainMessage for MomentQuery {
    fn check(&self) -> Result<(), CodecError> {
        self.blocks.check()
    }
}

impl Message for OwnerMoment {
    type Meta = (Vec<MomentBlocksMeta>, Vec<ArchivedRows>);

    fn split(self, bodies: &mut Vec<Bytes>) -> Self::Meta {
        let split = |blocks| match blocks {
            MomentBlocks::All(read) => MomentBlocksMeta::All(read.split(bodies)),
            MomentBlocks::SinceCold(changes) => MomentBlocksMeta::SinceCold(changes.split(bodies)),
        };
        (self.blocks.into_iter().map(split).collect(), self.archives)
    }

    fn join((blocks, archives): Self::Meta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        let join = |meta| match meta {
            MomentBlocksMeta::All(meta) => SinkRead::join(meta, bodies).map(MomentBlocks::All),
            MomentBlocksMeta::SinceCold(meta) => ChangesSinceCold::join(meta, bodies).map(MomentBlocks::SinceCold),
        };
        Ok(Self { blocks: blocks.into_iter().map(join).collect::<Result<_, _>>()?, archives })
    }
}
