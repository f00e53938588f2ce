//! The paths and names of earlier releases still compile. One name stands for each glob export.

#[test]
#[allow(unused_imports)] // The imports are the check.
fn former_paths_can_be_imported() {
    use flotilla_router::admin_questions::Silence;
    use flotilla_router::bootstrap::{Answering, Found, probe_address, who_answers};
    use flotilla_router::change_users::Edit;
    use flotilla_router::cursors::{ISSUER_BITS, Positions, issuer_bits};
    use flotilla_router::cut::{Cut, CutError};
    use flotilla_router::nodes::absence::Absences;
    use flotilla_router::nodes::changes::{ChangeRefused as _, Facts as _};
    use flotilla_router::nodes::figures::{Declined, Figures, NodeFigures, ShardFigures};
    use flotilla_router::nodes::meter::Meter;
    use flotilla_router::nodes::order::{Duty, Order};
    use flotilla_router::nodes::placement::{
        Action, Hold, Outlook, PlanView as _, Reason, Step, plan as _, settled as _,
    };
    use flotilla_router::nodes::policy::Policy;
    use flotilla_router::nodes::progress::{
        NodeProgress as _, Progress as _, Remaining as _, Waiting as _,
    };
    use flotilla_router::nodes::survey::Survey;
    use flotilla_router::nodes::view::ClusterView as _;
    use flotilla_router::nodes::{
        ChangeRefused, ClusterView, Facts, ListedNode, META_GROUP, MemberState, NodeList,
        NodeProgress, PlanView, Progress, Remaining, Waiting, plan, settled,
    };
    use flotilla_router::peer::frame::{Cut as _, Decoded, Encoded, FrameLimits, Parsed};
    use flotilla_router::peer::{Lineage, LocalNetwork};
    use flotilla_router::questions::{AdminAnswers, Answers};
    use flotilla_router::rarely::Rarely;
    use flotilla_router::recovering::plan::{LeftShard as _, ShardPlan};
    use flotilla_router::recovering::{
        AsideOutcome, AsideWriter, ForcedRecoveryError, LeftShard, RecoveringError, Remains,
        SetAside,
    };
    use flotilla_router::{
        Upgrade, access, handover, lobby, restore, sockets, tls, transaction, upgrade, users, watch,
    };

    let _ = (flotilla_router::Router::answer_admins, flotilla_router::Router::ask_admins);
}
