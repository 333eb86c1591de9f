<%-- Keeps a cart in the session. A POST of `user` logs in, a POST of `item` adds to the cart, and a GET shows it. --%>
<%@ page session="false" contentType="text/plain; charset=UTF-8" trimDirectiveWhitespaces="true" %>
<%
  boolean isPost = request.getMethod().equals("POST");
  String user = request.getParameter("user");
  String item = request.getParameter("item");

  if (isPost && user != null) {
    // A real application checks a password here.
    request.getSession().setAttribute("cart", user + ":");
  }

  HttpSession session = request.getSession(false);
  if (session == null) {
    response.setStatus(isPost ? 401 : 200);
    out.println("not logged in");
    return;
  }

  synchronized (session) {
    if (isPost && item != null) {
      session.setAttribute("cart", session.getAttribute("cart") + " [" + item + "]");
    }
    out.println(session.getAttribute("cart"));
  }
%>
