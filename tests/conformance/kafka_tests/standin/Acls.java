package standin;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.message.CreateAclsRequestData;
import org.apache.kafka.common.message.DeleteAclsRequestData;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.AbstractRequest;
import org.apache.kafka.common.requests.AbstractResponse;
import org.apache.kafka.common.requests.CreateAclsRequest;
import org.apache.kafka.common.requests.DeleteAclsRequest;
import org.apache.kafka.common.requests.DescribeAclsRequest;
import org.apache.kafka.common.requests.DescribeAclsResponse;
import org.apache.kafka.server.authorizer.AclCreateResult;
import org.apache.kafka.server.authorizer.AclDeleteResult;
import org.apache.kafka.server.authorizer.AuthorizableRequestContext;

/** The methods of Kafka's authorizer with which tests set up their ACLs, as requests to a node. */
public record Acls(Node node) {
    public List<AclBinding> acls(AclBindingFilter filter) {
        var response = (DescribeAclsResponse) ask(new DescribeAclsRequest.Builder(filter).build());
        return DescribeAclsResponse.aclBindings(response.acls());
    }

    public List<CompletableFuture<AclCreateResult>> createAcls(AuthorizableRequestContext context, List<AclBinding> bindings) {
        var creations = bindings.stream().map(CreateAclsRequest::aclCreation).toList();
        ask(new CreateAclsRequest.Builder(new CreateAclsRequestData().setCreations(creations)).build());
        return bindings.stream().map(binding -> CompletableFuture.completedFuture(AclCreateResult.SUCCESS)).toList();
    }

    public List<CompletableFuture<AclDeleteResult>> deleteAcls(AuthorizableRequestContext context, List<AclBindingFilter> filters) {
        var results = filters.stream().map(filter -> CompletableFuture.completedFuture(deletionOf(filter))).toList();
        var deletions = filters.stream().map(DeleteAclsRequest::deleteAclsFilter).toList();
        ask(new DeleteAclsRequest.Builder(new DeleteAclsRequestData().setFilters(deletions)).build());
        return results;
    }

    private AclDeleteResult deletionOf(AclBindingFilter filter) {
        return new AclDeleteResult(acls(filter).stream().map(AclDeleteResult.AclBindingDeleteResult::new).toList());
    }

    private AbstractResponse ask(AbstractRequest request) {
        AbstractResponse response = node.ask(request).orElseThrow();
        response.errorCounts().keySet().forEach(Errors::maybeThrow);
        return response;
    }
}
